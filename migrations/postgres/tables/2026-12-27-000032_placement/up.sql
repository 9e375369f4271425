-- Placement (`../functions/moves.sql`, `deletions.sql`). No foreign keys: they would lock the rows of repositories.
CREATE TABLE stored_nodes (
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    address text, -- NULL: the configuration files have it.
    state text NOT NULL, -- active, leaving or removed.
    PRIMARY KEY (virtual_storage, storage)
);

CREATE TABLE placement_settings (
    name text PRIMARY KEY,
    value text NOT NULL -- JSON.
);
-- An upgrade moves nothing.
INSERT INTO placement_settings SELECT 'rebuild', 'false' WHERE EXISTS (SELECT FROM settings) OR EXISTS (SELECT FROM repositories);

CREATE TABLE mover (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    supervisor text NOT NULL,
    at timestamptz NOT NULL
);

CREATE TABLE moves (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    repository_id bigint NOT NULL,
    virtual_storage text NOT NULL,
    source text,
    target text,
    reason text NOT NULL,
    rank integer NOT NULL, -- Lower ones start first.
    bytes bigint NOT NULL,
    copies integer NOT NULL,
    stage text NOT NULL DEFAULT 'waiting', -- Then copying, and unassigned.
    cancelled boolean NOT NULL DEFAULT false,
    since timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE INDEX moves_of_repository ON moves (repository_id);
CREATE INDEX moves_waiting ON moves (rank, id) WHERE stage = 'waiting';
CREATE UNIQUE INDEX moves_started ON moves (repository_id) WHERE stage <> 'waiting';

CREATE TABLE deletions (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    repository_id bigint NOT NULL,
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    relative_path text NOT NULL,
    replica_path text,
    erases boolean NOT NULL, -- The whole repository was removed.
    epoch bigint NOT NULL, -- The last one under which the node may have been called.
    due_at timestamptz NOT NULL,
    done_at timestamptz,
    error text,
    UNIQUE (repository_id, storage)
);
CREATE INDEX deletions_due ON deletions (virtual_storage, storage, due_at) WHERE done_at IS NULL;
CREATE INDEX deletions_of_path ON deletions (virtual_storage, relative_path) WHERE done_at IS NULL AND erases;
CREATE INDEX deletions_done ON deletions (done_at) WHERE done_at IS NOT NULL;
