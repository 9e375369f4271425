-- How many calls to the node have ended. The backoff grows with it.
ALTER TABLE deletions ADD COLUMN attempts INTEGER NOT NULL DEFAULT 0;
