-- How many transfers have ended without bringing the replica up to date, and when the first one began.
ALTER TABLE replications ADD COLUMN tries integer NOT NULL DEFAULT 0;
ALTER TABLE replications ADD COLUMN first_try timestamptz;
CREATE INDEX replications_unfinished ON replications (first_try) WHERE tries > 0;
