-- JSON: the repositories whose calls wait or fail in this supervisor's router. It counts for a few seconds after `stalls_at`.
ALTER TABLE write_demands ADD COLUMN stalls text;
ALTER TABLE write_demands ADD COLUMN stalls_at timestamptz;
