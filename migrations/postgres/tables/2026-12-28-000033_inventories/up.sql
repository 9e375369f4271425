-- JSON: the era in which a sidecar has last reported its data, and the paths of it that this database does not know.
ALTER TABLE epoch_logs ADD COLUMN inventory text;
