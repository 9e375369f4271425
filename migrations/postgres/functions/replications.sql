-- The queue of replicas that need data.
-- `src/store/commit_rules.rs` has the same rules for SQLite and for the store in memory.
--
-- `copies` is the number of replicas from which data can be copied. 0 marks an urgent one, for which a write waits, and sorts it first.
--
-- Locks: a transaction locks rows of `replications` in order of id, and before it locks a row of `repositories`. One that holds a
-- repository's row skips locked rows of `replications`. So no two transactions wait for each other.

CREATE OR REPLACE FUNCTION quorate_replications_deleted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    DELETE FROM replications WHERE id = ANY (ARRAY(
        SELECT q.id FROM old_rows o JOIN replications q USING (repository_id) FOR UPDATE OF q SKIP LOCKED));
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_replications_deleted IS 'Trigger: removes deleted repositories from the queue.';
CREATE OR REPLACE TRIGGER quorate_replications_deleted AFTER DELETE ON repositories
    REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_replications_deleted();

CREATE OR REPLACE FUNCTION quorate_marks(repository bigint) RETURNS TABLE (storage text) LANGUAGE sql STABLE AS $$
    SELECT job ->> 'target_node_storage' FROM replication_queue
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
      AND (job ->> 'repository_id')::bigint = repository AND job ->> 'target_node_storage' IS NOT NULL
$$;
COMMENT ON FUNCTION quorate_marks IS '`quorate_marked` as rows, which the planner inlines.';

CREATE OR REPLACE FUNCTION quorate_marked(repository bigint) RETURNS text[] LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    RETURN ARRAY(SELECT storage FROM quorate_marks(repository));
END $$;
COMMENT ON FUNCTION quorate_marked IS 'The storages whose replica of this repository is marked for deletion.';

CREATE OR REPLACE FUNCTION quorate_replications_find(storage_of text, configured json, path text, behind bigint, size bigint)
RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    hosts text[] := ARRAY(SELECT json_array_elements_text(configured));
    scanned bigint[];
    ids bigint[];
    places text[];
    current bigint[];
    gone record;
    one record;
    queued bigint := 0;
    beside boolean := EXISTS (SELECT FROM settings WHERE profile = 'praefect');
    held repositories%ROWTYPE;
BEGIN
    IF beside THEN -- Each job takes several statements.
        size := least(size, greatest(750 / greatest(cardinality(hosts), 1), 1));
    END IF;
    IF path IS NULL THEN
        scanned := ARRAY(SELECT repository_id FROM repositories WHERE repository_id > behind ORDER BY repository_id LIMIT size);
    ELSE
        scanned := ARRAY(SELECT repository_id FROM repositories
                         WHERE virtual_storage = storage_of AND relative_path = path AND repository_id > behind);
    END IF;
    SELECT array_agg(r.repository_id), array_agg(host), array_agg(copies) INTO ids, places, current
    FROM unnest(scanned) AS id
    -- `OFFSET 0` makes each read an index lookup, even in a plan that was made when the tables were empty.
    CROSS JOIN LATERAL (SELECT repository_id, virtual_storage, generation FROM repositories
                        WHERE repository_id = id OFFSET 0) r
    CROSS JOIN LATERAL (
        SELECT ARRAY(SELECT storage FROM repository_assignments
                     WHERE repository_id = r.repository_id AND storage = ANY (hosts)) AS assigned,
            ARRAY(SELECT storage FROM quorate_marks(r.repository_id)) AS marked
        OFFSET 0) of_it
    CROSS JOIN LATERAL (SELECT array_agg(storage::text) AS up_to_date, count(*) FILTER (WHERE storage <> ALL (marked)) AS copies
                        FROM storage_repositories WHERE repository_id = r.repository_id AND generation >= r.generation) replicas
    CROSS JOIN LATERAL unnest(CASE WHEN cardinality(assigned) = 0 THEN hosts ELSE assigned END) AS host
    WHERE r.virtual_storage = storage_of AND r.generation >= 0
      AND copies > 0 AND host <> ALL (marked) AND host <> ALL (up_to_date);
    -- Removes entries that are no longer needed, also paused ones, but none that is being copied.
    FOR gone IN
        DELETE FROM replications WHERE id = ANY (ARRAY(
            SELECT id FROM replications
            WHERE repository_id BETWEEN scanned[1] AND scanned[cardinality(scanned)] AND virtual_storage = storage_of
              AND (supervisor IS NULL OR free_at <= clock_timestamp())
              AND (repository_id, target) NOT IN (SELECT * FROM unnest(ids, places))
            FOR UPDATE SKIP LOCKED))
        RETURNING repository_id, target
    LOOP
        IF beside THEN
            SELECT * INTO held FROM repositories WHERE repository_id = gone.repository_id;
            DELETE FROM replication_queue WHERE id = ANY (ARRAY(SELECT quorate_jobs(held, gone.target)));
        END IF;
    END LOOP;
    IF path IS NOT NULL AND ids IS NULL THEN
        RETURN json_build_object('queued', 0, 'next', NULL);
    END IF;
    WITH moved AS (
        SELECT q.id, n.copies FROM unnest(ids, places, current) AS n (repository_id, target, copies)
        JOIN replications q USING (repository_id, target)
        WHERE q.repository_id BETWEEN scanned[1] AND scanned[cardinality(scanned)] AND q.copies NOT IN (n.copies, 0)
        FOR UPDATE OF q SKIP LOCKED
    ) UPDATE replications q SET copies = moved.copies FROM moved WHERE q.id = moved.id;
    FOR one IN
        INSERT INTO replications (repository_id, virtual_storage, target, copies)
        SELECT n.repository_id, storage_of, n.target, n.copies
        FROM unnest(ids, places, current) AS n (repository_id, target, copies)
        WHERE (n.repository_id, n.target) NOT IN (
            SELECT repository_id, target FROM replications
            WHERE repository_id BETWEEN scanned[1] AND scanned[cardinality(scanned)])
        ORDER BY n.repository_id, n.target COLLATE "C"
        ON CONFLICT DO NOTHING RETURNING repository_id, target
    LOOP
        queued := queued + 1;
        IF beside THEN
            SELECT * INTO held FROM repositories WHERE repository_id = one.repository_id;
            PERFORM quorate_job_add(held, one.target, (
                SELECT storage FROM storage_repositories
                WHERE repository_id = held.repository_id AND generation >= held.generation AND storage <> one.target
                ORDER BY storage IS DISTINCT FROM held."primary", storage LIMIT 1))
            WHERE NOT EXISTS (SELECT FROM replication_queue
                              WHERE state NOT IN ('completed', 'cancelled', 'dead')
                                AND job ->> 'virtual_storage' = held.virtual_storage
                                AND job ->> 'relative_path' = held.relative_path
                                AND job ->> 'target_node_storage' = one.target AND job ->> 'change' = 'update');
        END IF;
    END LOOP;
    RETURN json_build_object('queued', queued,
        'next', CASE WHEN path IS NULL AND cardinality(scanned) = size THEN scanned[cardinality(scanned)] END);
END $$;
COMMENT ON FUNCTION quorate_replications_find IS
    'Scans the next repositories by id, or one by its path, and queues replicas that are missing or outdated.';

-- One claim at a time, because the limits for each node hold for all supervisors. Urgent replicas may exceed `size` by `reserve`.
CREATE OR REPLACE FUNCTION quorate_replications_take(
    own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint, reserve bigint
) RETURNS json LANGUAGE plpgsql VOLATILE
-- A bitmap scan would visit the rows of all ended claims again and again, until the next vacuum.
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    depth CONSTANT bigint := 200;
    per_urgent CONSTANT bigint := per_node * CASE WHEN reserve > 0 THEN 2 ELSE 1 END;
    most bigint;
    moment timestamptz;
    ends timestamptz;
    beside boolean := EXISTS (SELECT FROM settings WHERE settings.one AND profile = 'praefect');
    one replications%ROWTYPE;
    held repositories%ROWTYPE;
    marked text[];
    -- The primary is first.
    up_to_date text[];
    usable text[] := ARRAY(SELECT n::text FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text));
    sender text;
    taken bigint;
    stuck bigint[] := '{}';
    -- Receiving nodes that are at a limit, each with that limit.
    busy text[] := '{}';
    receiver text;
    claimed json[] := '{}';
BEGIN
    IF size + reserve < 1 OR per_node < 1 OR NOT EXISTS (SELECT FROM supervisors WHERE name = own_name AND incarnation = own) THEN
        RETURN '[]';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtextextended(quorate_scoped('replications'), 0));
    moment := clock_timestamp();
    ends := moment + lease_ms * interval '1 millisecond';
    -- Ends claims and pauses that are over, and those from before the clock was set back.
    UPDATE replications SET free_at = NULL, supervisor = NULL, incarnation = NULL, source = NULL, job = NULL
    WHERE id = ANY (
        ARRAY(SELECT id FROM replications WHERE free_at <= moment ORDER BY free_at LIMIT 1000 FOR UPDATE SKIP LOCKED)
        || ARRAY(SELECT id FROM replications WHERE free_at IS NOT NULL AND set_at > moment + interval '1 second'
                 ORDER BY set_at LIMIT 1000 FOR UPDATE SKIP LOCKED));
    FOR one IN
        SELECT q.* FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text)
        CROSS JOIN LATERAL (SELECT count(*) AS receiving FROM replications c WHERE c.supervisor IS NOT NULL
                            AND c.virtual_storage = n.virtual_storage AND c.target = n.storage) counted
        CROSS JOIN LATERAL (
            SELECT * FROM replications f
            WHERE f.free_at IS NULL AND f.virtual_storage = n.virtual_storage AND f.target = n.storage AND receiving < per_urgent
            ORDER BY f.copies, f.id DESC LIMIT depth) q
        WHERE receiving < CASE WHEN q.copies = 0 THEN per_urgent ELSE per_node END
        ORDER BY q.copies, q.id DESC
    LOOP
        EXIT WHEN cardinality(claimed) >= CASE WHEN one.copies = 0 THEN least(size + reserve, 100) ELSE size END;
        most := CASE WHEN one.copies = 0 THEN per_urgent ELSE per_node END;
        receiver := ROW(one.virtual_storage, one.target, most);
        CONTINUE WHEN receiver = ANY (busy);
        IF (SELECT count(*) FROM replications WHERE supervisor IS NOT NULL
            AND virtual_storage = one.virtual_storage AND target = one.target) >= most THEN
            busy := busy || receiver;
            EXIT WHEN NOT EXISTS (
                SELECT FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text)
                WHERE ROW(n.virtual_storage, n.storage, most)::text <> ALL (busy) AND EXISTS (
                    SELECT FROM replications f
                    WHERE f.free_at IS NULL AND f.virtual_storage = n.virtual_storage AND f.target = n.storage OFFSET 0));
            CONTINUE;
        END IF;
        SELECT * INTO held FROM repositories WHERE repository_id = one.repository_id;
        SELECT ARRAY(SELECT storage FROM quorate_marks(one.repository_id)),
            ARRAY(SELECT storage FROM storage_repositories WHERE repository_id = one.repository_id AND generation >= held.generation
                  ORDER BY storage IS DISTINCT FROM held."primary", storage COLLATE "C") INTO marked, up_to_date;
        IF one.target = ANY (marked || up_to_date) OR up_to_date <@ marked THEN
            DELETE FROM replications WHERE id = (
                SELECT id FROM replications WHERE id = one.id AND free_at IS NULL FOR UPDATE SKIP LOCKED);
            CONTINUE;
        END IF;
        sender := (
            SELECT host FROM unnest(up_to_date) AS host
            WHERE host <> ALL (marked) AND ROW(one.virtual_storage, host)::text = ANY (usable)
              AND (SELECT count(*) FROM replications c WHERE c.supervisor IS NOT NULL
                   AND c.virtual_storage = one.virtual_storage AND c.source = host) < most LIMIT 1);
        IF sender IS NULL THEN
            stuck := stuck || one.id;
            CONTINUE;
        END IF;
        PERFORM 1 FROM replications WHERE id = one.id AND free_at IS NULL FOR UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        IF beside THEN
            taken := quorate_job_take(held, one.target, sender, ends);
            IF taken IS NULL THEN
                stuck := stuck || one.id;
                CONTINUE;
            END IF;
        END IF;
        UPDATE replications SET free_at = ends, set_at = moment, supervisor = own_name, incarnation = own, source = sender,
            job = taken, attempts = attempts + 1, first_try = coalesce(first_try, moment)
        WHERE id = one.id;
        claimed := claimed || json_build_object(
            'id', one.id, 'repository', one.repository_id, 'virtual_storage', one.virtual_storage,
            'relative_path', held.relative_path, 'replica_path', held.replica_path, 'target', one.target, 'source', sender,
            'generation', held.generation, 'epoch', held.primary_epoch, 'primary', held."primary", 'attempt', one.attempts + 1,
            'urgent', one.copies = 0);
    END LOOP;
    -- Pauses replicas that cannot be copied now, if there are so many that they hide the others.
    IF cardinality(claimed) = 0 AND cardinality(stuck) >= depth THEN
        UPDATE replications SET free_at = moment + interval '10 seconds', set_at = moment WHERE id = ANY (ARRAY(
            SELECT id FROM replications WHERE id = ANY (stuck) AND free_at IS NULL FOR UPDATE SKIP LOCKED));
    END IF;
    RETURN array_to_json(claimed);
END $$;
COMMENT ON FUNCTION quorate_replications_take IS
    'Claims replicas that this supervisor copies. At most `depth` are read for each receiving node.';

CREATE OR REPLACE FUNCTION quorate_replications_claim(
    own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint
) RETURNS json LANGUAGE sql VOLATILE AS $$
    SELECT quorate_replications_take(own_name, own, nodes, size, per_node, lease_ms, 0);
$$;
COMMENT ON FUNCTION quorate_replications_claim IS 'Claims replicas for a supervisor of an earlier version.';

CREATE OR REPLACE FUNCTION quorate_replications_prioritize(repository bigint, targets json) RETURNS boolean
LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    UPDATE replications SET copies = 0, free_at = NULL WHERE id = ANY (ARRAY(
        SELECT id FROM replications
        WHERE repository_id = repository AND supervisor IS NULL AND target IN (SELECT json_array_elements_text(targets))
          AND (copies <> 0 OR free_at IS NOT NULL)
        FOR UPDATE SKIP LOCKED));
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION quorate_replications_prioritize IS 'Makes queued replicas of a repository urgent, and ends their pauses.';

CREATE OR REPLACE FUNCTION quorate_replications_resume(storage_of text, size bigint) RETURNS void
LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    UPDATE replications SET free_at = NULL WHERE id = ANY (ARRAY(
        SELECT id FROM replications WHERE free_at IS NOT NULL AND supervisor IS NULL AND virtual_storage = storage_of
        ORDER BY copies LIMIT size FOR UPDATE SKIP LOCKED));
END $$;
COMMENT ON FUNCTION quorate_replications_resume IS 'Ends the pauses of queued replicas in a virtual storage.';

CREATE OR REPLACE FUNCTION quorate_replications_renew(own_name text, own bigint, claims json, lease_ms bigint) RETURNS json
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    renewed bigint[];
    ends timestamptz;
BEGIN
    renewed := ARRAY(SELECT id FROM replications
                     WHERE id = ANY (ARRAY(SELECT json_array_elements_text(claims)::bigint))
                       AND supervisor = own_name AND incarnation = own AND free_at > clock_timestamp()
                     ORDER BY id FOR UPDATE);
    ends := clock_timestamp() + lease_ms * interval '1 millisecond';
    UPDATE replications SET free_at = ends, set_at = clock_timestamp() WHERE id = ANY (renewed);
    IF EXISTS (SELECT FROM replications WHERE id = ANY (renewed) AND job IS NOT NULL) THEN
        UPDATE replication_queue_job_lock SET triggered_at = timezone('UTC', ends) - interval '1 minute'
        WHERE job_id = ANY (ARRAY(SELECT job FROM replications WHERE id = ANY (renewed)));
    END IF;
    RETURN array_to_json(renewed);
END $$;
COMMENT ON FUNCTION quorate_replications_renew IS 'Extends claims.';

CREATE OR REPLACE FUNCTION quorate_replication_end(
    own_name text, own bigint, claim bigint, seen_epoch bigint, seen_primary text, copied bigint, failure text, pause_ms bigint
) RETURNS json LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    queued replications%ROWTYPE;
    held repositories%ROWTYPE;
    counts boolean;
    done boolean := false;
    marked text[];
    current bigint;
BEGIN
    SELECT * INTO queued FROM replications WHERE id = claim FOR UPDATE;
    IF NOT coalesce(queued.supervisor = own_name AND queued.incarnation = own AND queued.free_at > clock_timestamp(), false) THEN
        RETURN json_build_object('counts', false);
    END IF;
    IF copied IS NULL THEN
        SELECT * INTO held FROM repositories WHERE repository_id = queued.repository_id;
    ELSE
        SELECT * INTO held FROM repositories WHERE repository_id = queued.repository_id FOR NO KEY UPDATE;
    END IF;
    counts := held.repository_id IS NOT NULL AND CASE
        WHEN held.primary_epoch IS NULL OR held."primary" IS NULL THEN seen_epoch IS NULL
        ELSE coalesce(held.primary_epoch = seen_epoch AND held."primary" = seen_primary, false) END;
    IF counts AND copied IS NOT NULL THEN
        counts := quorate_era_holds();
    END IF;
    IF counts AND copied IS NOT NULL THEN
        IF quorate_copy_raises(held, queued.target, copied) THEN
            PERFORM set_config('quorate.quiet', 'on', true);
            INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
            VALUES (held.virtual_storage, held.relative_path, queued.target, copied, held.repository_id)
            ON CONFLICT (repository_id, storage) DO UPDATE
                SET generation = excluded.generation, relative_path = excluded.relative_path;
            PERFORM quorate_replicas_changed(ARRAY[held.repository_id]);
            IF coalesce(held.generation, -1) < copied THEN
                UPDATE repositories SET generation = copied WHERE repository_id = held.repository_id;
            END IF;
        END IF;
        marked := quorate_marked(held.repository_id);
        SELECT count(*) FILTER (WHERE s.storage <> ALL (marked)), coalesce(bool_or(s.storage = queued.target), false)
        INTO current, done
        FROM storage_repositories s JOIN repositories r USING (repository_id)
        WHERE s.repository_id = held.repository_id AND s.generation >= r.generation;
        done := done OR current = 0 OR queued.target = ANY (marked);
        UPDATE replications SET copies = current WHERE id = ANY (ARRAY(
            SELECT id FROM replications WHERE repository_id = held.repository_id AND id <> claim AND copies <> current
            FOR UPDATE SKIP LOCKED));
    END IF;
    IF queued.job IS NOT NULL THEN
        PERFORM quorate_job_end(queued.job, held, queued.target, CASE
            WHEN done THEN 'completed' WHEN counts AND failure IS NOT NULL THEN 'failed' ELSE 'ready' END::replication_job_state);
    END IF;
    IF done OR held.repository_id IS NULL THEN
        DELETE FROM replications WHERE id = claim;
    ELSE
        UPDATE replications SET supervisor = NULL, incarnation = NULL, source = NULL, job = NULL,
            free_at = CASE WHEN counts AND failure IS NOT NULL THEN clock_timestamp() + pause_ms * interval '1 millisecond' END,
            set_at = clock_timestamp(), error = coalesce(nullif(failure, ''), error), copies = coalesce(current, copies),
            tries = tries + (copied IS NOT NULL OR coalesce(failure, '') <> '')::integer,
            attempts = CASE WHEN counts AND copied IS NOT NULL THEN 0
                            WHEN copied IS NULL AND failure IS NULL THEN attempts - 1 ELSE attempts END
        WHERE id = claim;
    END IF;
    RETURN json_build_object('counts', counts);
END $$;
COMMENT ON FUNCTION quorate_replication_end IS
    'Ends a claim. `copied` is the generation that was copied, `failure` the error; without both the claim is released.';

-- One repository must not hold up the group. So locked claims and repositories are skipped, and if a foreign writer has a replica's
-- row locked or in the way, all copies are left to be recorded one by one.
CREATE OR REPLACE FUNCTION quorate_replications_copied(ended json) RETURNS json LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET lock_timeout = '20ms' AS $$
DECLARE
    positions bigint[];
    claims bigint[];
    ids bigint[];
BEGIN
    IF NOT quorate_era_holds() THEN
        RETURN '{"positions": []}';
    END IF;
    PERFORM set_config('quorate.quiet', 'on', true);
    WITH complete AS (
        SELECT DISTINCT ON (e.claim) e.ordinality, e.claim, q.target, r.*
        FROM ROWS FROM (json_to_recordset(ended) AS (claim bigint, supervisor text, incarnation bigint, epoch bigint, "primary" text,
                                                     generation bigint)) WITH ORDINALITY e,
        LATERAL (SELECT repository_id, target FROM replications
                 WHERE id = e.claim AND (supervisor = e.supervisor AND incarnation = e.incarnation) IS TRUE
                   AND (free_at > clock_timestamp()) IS TRUE AND job IS NULL FOR UPDATE SKIP LOCKED) q,
        LATERAL (SELECT repository_id, virtual_storage, relative_path, generation FROM repositories
                 WHERE repository_id = q.repository_id AND primary_epoch = e.epoch AND "primary" = e."primary"
                   AND generation = e.generation FOR NO KEY UPDATE SKIP LOCKED) r
    ), raised AS (
        INSERT INTO storage_repositories AS s (virtual_storage, relative_path, storage, generation, repository_id)
        SELECT virtual_storage, relative_path, target, generation, repository_id FROM complete
        ON CONFLICT (repository_id, storage) DO UPDATE SET generation = excluded.generation, relative_path = excluded.relative_path
            WHERE s.generation < excluded.generation
    ) SELECT coalesce(array_agg(ordinality), '{}'), array_agg(claim), array_agg(DISTINCT repository_id)
    INTO positions, claims, ids FROM complete;
    PERFORM quorate_replicas_changed(ids);
    DELETE FROM replications WHERE id = ANY (claims);
    UPDATE replications q SET copies = (
        SELECT cardinality(quorate_up_to_date(r)) FROM repositories r WHERE r.repository_id = q.repository_id)
    WHERE id = ANY (ARRAY(SELECT id FROM replications WHERE repository_id = ANY (ids) FOR UPDATE SKIP LOCKED));
    RETURN json_build_object('positions', positions);
EXCEPTION WHEN lock_not_available OR integrity_constraint_violation THEN
    RETURN '{"positions": []}';
END $$;
COMMENT ON FUNCTION quorate_replications_copied IS
    'Records the copies that have all writes, and returns their positions. The others are left to `quorate_replication_end`.';
