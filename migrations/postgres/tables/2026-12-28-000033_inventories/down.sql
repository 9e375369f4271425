ALTER TABLE epoch_logs DROP COLUMN inventory;
