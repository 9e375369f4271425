-- Functions and triggers of earlier versions that are no longer needed.

DROP TRIGGER IF EXISTS quorate_primaries_updated ON repositories;
DROP FUNCTION IF EXISTS quorate_generations_moved() CASCADE;
DROP FUNCTION IF EXISTS quorate_synced_moved() CASCADE;
DROP FUNCTION IF EXISTS quorate_announce_replicas(jsonb);
DROP FUNCTION IF EXISTS quorate_move_advance;
DROP FUNCTION IF EXISTS quorate_step_is_allowed;
