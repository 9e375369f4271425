ALTER TABLE write_demands DROP COLUMN stalls_at;
ALTER TABLE write_demands DROP COLUMN stalls;
