-- How many calls to the node have ended. The backoff grows with it.
ALTER TABLE deletions ADD COLUMN attempts integer NOT NULL DEFAULT 0;
