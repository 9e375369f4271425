ALTER TABLE deletions DROP COLUMN attempts;
