DROP INDEX replications_unfinished;
ALTER TABLE replications DROP COLUMN first_try;
ALTER TABLE replications DROP COLUMN tries;
