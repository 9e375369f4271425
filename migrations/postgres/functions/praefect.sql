-- Replication beside Praefects, in profile `praefect`.
--
-- A supervisor that claims a replica also takes its `update` job from Praefect's queue, by Praefect's rules: it holds the lock of target and
-- repository, and renews the job's time stamp. A Praefect gives up a job whose stamp is older than a minute, so the stamp is set to one
-- minute before the end of the claim.

CREATE OR REPLACE FUNCTION quorate_job_key(held repositories, place text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT held.virtual_storage || '|' || place || '|' || held.relative_path
$$;
COMMENT ON FUNCTION quorate_job_key IS 'The name of the lock of a replica in Praefect''s queue.';

CREATE OR REPLACE FUNCTION quorate_jobs(held repositories, place text) RETURNS SETOF bigint LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    RETURN QUERY SELECT id FROM replication_queue
    WHERE state NOT IN ('completed', 'cancelled', 'dead') AND state <> 'in_progress'
      AND job ->> 'virtual_storage' = held.virtual_storage AND job ->> 'relative_path' = held.relative_path
      AND job ->> 'target_node_storage' = place AND job ->> 'change' = 'update'
    ORDER BY id FOR UPDATE SKIP LOCKED;
END $$;
COMMENT ON FUNCTION quorate_jobs IS 'The waiting `update` jobs of a replica.';

CREATE OR REPLACE FUNCTION quorate_job_add(held repositories, place text, sender text) RETURNS bigint LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    added bigint;
BEGIN
    INSERT INTO replication_queue_lock (id) VALUES (quorate_job_key(held, place)) ON CONFLICT DO NOTHING;
    INSERT INTO replication_queue (lock_id, job, meta) VALUES (quorate_job_key(held, place), jsonb_build_object(
        'change', 'update', 'repository_id', held.repository_id, 'virtual_storage', held.virtual_storage,
        'relative_path', held.relative_path, 'replica_path', held.replica_path, 'target_node_storage', place,
        'source_node_storage', sender, 'params', NULL), '{}')
    RETURNING id INTO added;
    RETURN added;
END $$;
COMMENT ON FUNCTION quorate_job_add IS 'Adds an `update` job.';

CREATE OR REPLACE FUNCTION quorate_job_take(held repositories, place text, sender text, ends timestamptz) RETURNS bigint
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    key text := quorate_job_key(held, place);
    busy boolean;
    taken bigint;
    stale bigint[];
BEGIN
    INSERT INTO replication_queue_lock (id) VALUES (key) ON CONFLICT DO NOTHING;
    SELECT acquired INTO busy FROM replication_queue_lock WHERE id = key FOR UPDATE SKIP LOCKED;
    IF busy IS NULL OR EXISTS (SELECT FROM replication_queue_job_lock WHERE lock_id = key
                               AND triggered_at >= timezone('UTC', clock_timestamp()) - interval '1 minute') THEN
        RETURN NULL;
    END IF;
    IF busy THEN -- Left by a process that ended.
        stale := ARRAY(SELECT job_id FROM replication_queue_job_lock WHERE lock_id = key ORDER BY job_id FOR UPDATE);
        DELETE FROM replication_queue_job_lock WHERE lock_id = key AND job_id = ANY (stale);
        DELETE FROM replication_queue WHERE id = ANY (stale) AND attempt < 1;
        UPDATE replication_queue SET state = 'failed' WHERE id = ANY (stale);
    END IF;
    taken := coalesce((SELECT min(id) FROM quorate_jobs(held, place) AS id), quorate_job_add(held, place, sender));
    UPDATE replication_queue SET state = 'in_progress', updated_at = timezone('UTC', clock_timestamp()), lock_id = key,
        job = jsonb_set(job, '{source_node_storage}', to_jsonb(sender))
    WHERE id = taken;
    INSERT INTO replication_queue_job_lock (job_id, lock_id, triggered_at)
    VALUES (taken, key, timezone('UTC', ends) - interval '1 minute');
    UPDATE replication_queue_lock SET acquired = true WHERE id = key;
    RETURN taken;
END $$;
COMMENT ON FUNCTION quorate_job_take IS 'Takes the job of a replica, or adds one. NULL: a Praefect works on it.';

CREATE OR REPLACE FUNCTION quorate_job_end(taken bigint, held repositories, place text, ended replication_job_state) RETURNS void
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    key text;
BEGIN
    PERFORM 1 FROM replication_queue WHERE id = taken FOR UPDATE;
    DELETE FROM replication_queue_job_lock WHERE job_id = taken RETURNING lock_id INTO key;
    IF ended = 'completed' THEN
        DELETE FROM replication_queue WHERE id = ANY (taken || ARRAY(SELECT quorate_jobs(held, place)));
    ELSIF ended = 'failed' THEN
        DELETE FROM replication_queue WHERE id = taken AND attempt <= 1;
        UPDATE replication_queue SET state = 'failed', attempt = attempt - 1, updated_at = timezone('UTC', clock_timestamp())
        WHERE id = taken;
    ELSE
        UPDATE replication_queue SET state = ended, updated_at = timezone('UTC', clock_timestamp()) WHERE id = taken;
    END IF;
    UPDATE replication_queue_lock SET acquired = false
    WHERE id = key AND NOT EXISTS (SELECT FROM replication_queue_job_lock WHERE lock_id = key);
END $$;
COMMENT ON FUNCTION quorate_job_end IS
    'Returns a job as `ready` or `failed`, or ends it and all others that wait for the same data (`completed`).';

-- Praefect's own notifications, which keep the caches of running Praefects fresh. Praefect's function, or the one that an upgrade of
-- Praefect brought, is kept under another name for the way back.
DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_proc WHERE oid = to_regprocedure('notify_on_change()')
               AND prosrc NOT LIKE '%praefect_notifications%') THEN
        DROP FUNCTION IF EXISTS praefect_notify_on_change();
        ALTER FUNCTION notify_on_change() RENAME TO praefect_notify_on_change;
    END IF;
END $$;

-- The transition tables are named `old` and `new` as in Praefect's function, so that a Praefect that restores its function goes on working.
-- The payload is cut into parts, because one of 8,000 bytes would fail the statement.
CREATE OR REPLACE FUNCTION notify_on_change() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    moved jsonb;
BEGIN
    -- Before the first start of a supervisor there are no settings, and only a Praefect can be the writer.
    IF NOT coalesce((SELECT praefect_notifications FROM settings WHERE one), true) THEN
        RETURN NULL;
    ELSIF TG_OP = 'INSERT' THEN
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path)) FROM new);
    ELSIF TG_OP = 'DELETE' THEN
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path)) FROM old);
    ELSE
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(place.virtual_storage, place.relative_path))
                  FROM new AS n FULL JOIN old AS o USING (repository_id, storage),
                       LATERAL (VALUES (n.virtual_storage, n.relative_path), (o.virtual_storage, o.relative_path))
                           AS place (virtual_storage, relative_path)
                  WHERE place.virtual_storage IS NOT NULL AND (n.generation, n.virtual_storage, n.relative_path)
                        IS DISTINCT FROM (o.generation, o.virtual_storage, o.relative_path));
    END IF;
    IF moved IS NOT NULL THEN
        PERFORM pg_notify(TG_ARGV[0], json_build_array(json_build_object('virtual_storage', vs, 'relative_paths',
                    json_agg(path)))::text)
        FROM (SELECT vs, path, sum(octet_length(to_json(path)::text) + 2) OVER (PARTITION BY vs ORDER BY path) / 3000 AS piece
              FROM (SELECT m ->> 0 AS vs, m ->> 1 AS path FROM jsonb_array_elements(moved) AS m) pairs
              WHERE octet_length(to_json(path)::text) < 3500) cut
        GROUP BY vs, piece;
    END IF;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION notify_on_change IS 'Trigger: Praefect''s notifications, if the settings ask for them.';
CREATE OR REPLACE TRIGGER notify_on_delete AFTER DELETE ON repositories
    REFERENCING OLD TABLE AS old FOR EACH STATEMENT EXECUTE FUNCTION notify_on_change('repositories_updates');
CREATE OR REPLACE TRIGGER notify_on_delete AFTER DELETE ON storage_repositories
    REFERENCING OLD TABLE AS old FOR EACH STATEMENT EXECUTE FUNCTION notify_on_change('storage_repositories_updates');
CREATE OR REPLACE TRIGGER notify_on_insert AFTER INSERT ON storage_repositories
    REFERENCING NEW TABLE AS new FOR EACH STATEMENT EXECUTE FUNCTION notify_on_change('storage_repositories_updates');
CREATE OR REPLACE TRIGGER notify_on_update AFTER UPDATE ON storage_repositories
    REFERENCING OLD TABLE AS old NEW TABLE AS new FOR EACH STATEMENT
    EXECUTE FUNCTION notify_on_change('storage_repositories_updates');
