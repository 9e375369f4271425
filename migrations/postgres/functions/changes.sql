-- The change feed: table `changes`, and the notifications that keep the caches of supervisors fresh.

COMMENT ON FUNCTION quorate_scoped IS
    'Adds the prefix of this cluster to the names of channels and locks, which all clusters of a database share.';

-- Inside a write of a supervisor the notification is collected instead, and the supervisor sends it after the commit: NOTIFY takes a
-- lock of the whole server, which a transaction holds until its commit is on disk. Listeners also read the lines of the feed at each
-- of their checks, so nothing is lost if the supervisor dies in between.
CREATE OR REPLACE FUNCTION quorate_announce_keys(what text, keys text[]) RETURNS void LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    collected text := nullif(current_setting('quorate.notifications', true), '');
    added text;
BEGIN
    IF collected IS NULL THEN
        INSERT INTO changes (kind, key, notified_after_commit) SELECT what, unnest(keys), false;
        PERFORM pg_notify(quorate_scoped(what), unnest(keys));
    ELSE
        WITH lines AS (INSERT INTO changes (kind, key, notified_after_commit) SELECT what, unnest(keys), true RETURNING id, key)
        SELECT string_agg(json_build_array(what, (CASE WHEN what = 'votes' THEN '{}' ELSE key::jsonb END
                                                  || jsonb_build_object('change', id))::text)::text, ',') INTO added FROM lines;
    END IF;
    IF added IS NOT NULL THEN
        -- Appended as text: parsing the list for each entry would take quadratic time.
        collected := set_config('quorate.notifications', CASE WHEN collected = '[]' THEN '[' ELSE left(collected, -1) || ',' END
            || added || ']', true);
    END IF;
END $$;
COMMENT ON FUNCTION quorate_announce_keys IS 'Adds changes to the feed and notifies listeners.';

CREATE OR REPLACE FUNCTION quorate_announce(what text, about text) RETURNS void LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    PERFORM quorate_announce_keys(what, ARRAY[about]);
END $$;
COMMENT ON FUNCTION quorate_announce IS 'Adds a change to the feed and notifies listeners.';

-- Collecting starts when `quorate.notifications` is set to `[]`.
CREATE OR REPLACE FUNCTION quorate_notify_later(answer json) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    collected text := current_setting('quorate.notifications');
BEGIN
    PERFORM set_config('quorate.notifications', '', true);
    RETURN CASE WHEN collected = '[]' THEN answer
        ELSE (answer::jsonb || jsonb_build_object('notifications', collected::jsonb))::json END;
END $$;
COMMENT ON FUNCTION quorate_notify_later IS
    'Adds the collected notifications, as pairs of channel and payload, to the result of a write.';

CREATE OR REPLACE FUNCTION quorate_elected(about text) RETURNS text LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    told text;
BEGIN
    INSERT INTO changes (kind, key, notified_after_commit) VALUES ('elected', about, true)
    RETURNING (key::jsonb || jsonb_build_object('change', id))::text INTO told;
    RETURN told;
END $$;
COMMENT ON FUNCTION quorate_elected IS
    'Adds an elected primary to the feed. Returns the notification, which the supervisor sends after the commit.';

CREATE OR REPLACE FUNCTION quorate_announce_each(what text, moved jsonb) RETURNS void LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    IF moved IS NULL THEN
        RETURN;
    ELSIF jsonb_array_length(moved) = 1 THEN
        PERFORM quorate_announce(what, quorate_key(moved -> 0 ->> 0, moved -> 0 ->> 1, (moved -> 0 ->> 2)::bigint));
        RETURN;
    END IF;
    PERFORM quorate_announce_keys(what, ARRAY(
        SELECT DISTINCT CASE WHEN many THEN json_build_object('virtual_storage', vs)::text
            ELSE quorate_key(vs, path, id) END AS key
        FROM (SELECT m ->> 0 AS vs, m ->> 1 AS path, (m ->> 2)::bigint AS id,
                     count(*) OVER (PARTITION BY m ->> 0) > 64 AS many
              FROM jsonb_array_elements(moved) AS m) each_one));
END $$;
COMMENT ON FUNCTION quorate_announce_each IS 'Announces each repository, or the whole virtual storage if there are more than 64.';

-- Callers hold the locks on the repositories, so the result still holds at the commit. `OFFSET 0` makes each condition an index lookup.
-- Without it the planner may read a whole table, which costs nothing in a new database and seconds in one that has grown.
CREATE OR REPLACE FUNCTION quorate_announce_unfit(ids bigint[]) RETURNS void LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    PERFORM quorate_announce_each('primaries', (
        SELECT jsonb_agg(jsonb_build_array(r.virtual_storage, r.relative_path, r.repository_id)) FROM repositories r
        WHERE r.repository_id = ANY (ids) AND r."primary" IS NOT NULL AND (
            NOT EXISTS (SELECT FROM storage_repositories s WHERE s.repository_id = r.repository_id
                        AND s.storage = r."primary" AND s.generation = r.generation OFFSET 0)
            OR (EXISTS (SELECT FROM repository_assignments a WHERE a.repository_id = r.repository_id OFFSET 0)
                AND NOT EXISTS (SELECT FROM repository_assignments a WHERE a.repository_id = r.repository_id
                                AND a.storage = r."primary" OFFSET 0))
            OR EXISTS (SELECT FROM replication_queue q
                       WHERE q.state NOT IN ('completed', 'dead', 'cancelled')
                         AND q.job ->> 'change' = 'delete_replica'
                         AND (q.job ->> 'repository_id')::bigint = r.repository_id
                         AND q.job ->> 'target_node_storage' = r."primary" OFFSET 0))));
END $$;
COMMENT ON FUNCTION quorate_announce_unfit IS
    'Announces repositories whose primary can no longer stay: it is outdated, to be deleted, or not assigned while others are.';
