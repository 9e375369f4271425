-- Placement. Times are milliseconds.
CREATE TABLE stored_nodes (
    virtual_storage TEXT NOT NULL,
    storage TEXT NOT NULL,
    address TEXT, -- NULL: the configuration files have it.
    state TEXT NOT NULL, -- active, leaving or removed.
    PRIMARY KEY (virtual_storage, storage)
) STRICT;

CREATE TABLE placement_settings (
    name TEXT PRIMARY KEY NOT NULL,
    value TEXT NOT NULL -- JSON.
) STRICT;
-- An upgrade moves nothing.
INSERT INTO placement_settings SELECT 'rebuild', 'false' WHERE EXISTS (SELECT 1 FROM settings) OR EXISTS (SELECT 1 FROM repositories);

CREATE TABLE mover (
    single INTEGER PRIMARY KEY CHECK (single = 1),
    supervisor TEXT NOT NULL,
    at INTEGER NOT NULL
) STRICT;

CREATE TABLE moves (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    repository_id INTEGER NOT NULL,
    virtual_storage TEXT NOT NULL,
    source TEXT,
    target TEXT,
    reason TEXT NOT NULL,
    rank INTEGER NOT NULL, -- Lower ones start first.
    bytes INTEGER NOT NULL,
    copies INTEGER NOT NULL,
    stage TEXT NOT NULL DEFAULT 'waiting', -- Then copying, and unassigned.
    cancelled INTEGER NOT NULL DEFAULT 0,
    since INTEGER NOT NULL
) STRICT;
CREATE INDEX moves_of_repository ON moves (repository_id);
CREATE INDEX moves_waiting ON moves (rank, id) WHERE stage = 'waiting';
CREATE UNIQUE INDEX moves_started ON moves (repository_id) WHERE stage <> 'waiting';

CREATE TABLE deletions (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    repository_id INTEGER NOT NULL,
    virtual_storage TEXT NOT NULL,
    storage TEXT NOT NULL,
    relative_path TEXT NOT NULL,
    replica_path TEXT,
    erases INTEGER NOT NULL, -- The whole repository was removed.
    epoch INTEGER NOT NULL, -- The last one under which the node may have been called.
    due_at INTEGER NOT NULL,
    done_at INTEGER,
    error TEXT,
    UNIQUE (repository_id, storage)
) STRICT;
CREATE INDEX deletions_due ON deletions (virtual_storage, storage, due_at) WHERE done_at IS NULL;
CREATE INDEX deletions_of_path ON deletions (virtual_storage, relative_path) WHERE done_at IS NULL AND erases;
CREATE INDEX deletions_done ON deletions (done_at) WHERE done_at IS NOT NULL;
