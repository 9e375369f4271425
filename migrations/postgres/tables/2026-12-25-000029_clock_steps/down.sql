DROP INDEX replications_set;
ALTER TABLE replications DROP COLUMN set_at;
