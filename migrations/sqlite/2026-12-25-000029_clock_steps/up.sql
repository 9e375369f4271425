-- When `free_at` was set. If that lies in the future, the clock was set back, and the claim or pause would last too long.
ALTER TABLE replications ADD COLUMN set_at INTEGER;
CREATE INDEX replications_set ON replications (set_at) WHERE free_at IS NOT NULL;
