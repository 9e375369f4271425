-- Moves of replicas.
-- `src/store/placement/commit_rules.rs` has the same rules for SQLite and for the store in memory.
--
-- `moves` and `deletions` are empty most of the time, and then grow by thousands of rows. So plans must use indexes whatever the
-- statistics say.

CREATE OR REPLACE FUNCTION quorate_placement_change(node json, changed json) RETURNS json LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    -- Every supervisor reads changed settings at once, and then the nodes.
    UPDATE settings SET revision = revision + 1;
    PERFORM quorate_announce('votes', '');
    INSERT INTO placement_settings SELECT key, value FROM json_each_text(changed)
    ON CONFLICT (name) DO UPDATE SET value = excluded.value;
    IF node IS NOT NULL THEN
        INSERT INTO stored_nodes VALUES (node ->> 0, node ->> 1, node ->> 2, node ->> 3)
        ON CONFLICT (virtual_storage, storage) DO UPDATE SET address = excluded.address, state = excluded.state;
        UPDATE deletions SET done_at = clock_timestamp(), error = 'the node was removed'
        WHERE node ->> 3 = 'removed' AND virtual_storage = node ->> 0 AND storage = node ->> 1 AND done_at IS NULL;
    END IF;
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_placement_change IS 'Stores a node, or settings of placement.';

CREATE OR REPLACE FUNCTION quorate_up_to_date(held repositories) RETURNS text[] LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    marked text[] := quorate_marked(held.repository_id);
BEGIN
    RETURN ARRAY(SELECT storage::text FROM storage_repositories
                 WHERE repository_id = held.repository_id AND generation = held.generation AND storage <> ALL (marked));
END $$;
COMMENT ON FUNCTION quorate_up_to_date IS 'The storages whose replica has all writes, and is not marked for deletion.';

CREATE OR REPLACE FUNCTION quorate_moves_lock() RETURNS void LANGUAGE sql VOLATILE AS $$
    SELECT pg_advisory_xact_lock(hashtextextended(quorate_scoped('moves'), 0));
$$;
COMMENT ON FUNCTION quorate_moves_lock IS 'Comes before every other lock of a transaction that changes moves or takes deletions.';

CREATE OR REPLACE FUNCTION quorate_moves_add(storage_of text, wanted json) RETURNS json LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    PERFORM quorate_moves_lock();
    DELETE FROM moves m USING json_array_elements(wanted) AS w
    WHERE m.repository_id = (w ->> 0)::bigint AND m.reason = w ->> 3 AND m.stage = 'waiting';
    INSERT INTO moves (repository_id, virtual_storage, source, target, reason, rank, bytes, copies)
    SELECT (w ->> 0)::bigint, storage_of, w ->> 1, w ->> 2, w ->> 3, (w ->> 4)::integer, (w ->> 5)::bigint, (w ->> 6)::integer
    FROM json_array_elements(wanted) WITH ORDINALITY AS listed (w, position) ORDER BY position;
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_moves_add IS 'Adds moves, instead of the waiting ones with the same repository and reason.';

CREATE OR REPLACE FUNCTION quorate_moves_cancel(reasons json, storage_of text, place text, also_started boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    ids bigint[];
BEGIN
    PERFORM quorate_moves_lock();
    ids := ARRAY(SELECT id FROM moves WHERE reason IN (SELECT json_array_elements_text(reasons))
                 AND (place IS NULL OR (virtual_storage = storage_of AND source = place))
                 AND (stage = 'waiting' OR (also_started AND stage = 'copying')));
    DELETE FROM moves WHERE id = ANY (ids) AND stage = 'waiting';
    UPDATE moves SET cancelled = true WHERE id = ANY (ids);
    RETURN cardinality(ids);
END $$;
COMMENT ON FUNCTION quorate_moves_cancel IS 'Deletes waiting moves, and has started ones rolled back.';

CREATE OR REPLACE FUNCTION quorate_moves_next(targets json, started bigint, waiting bigint) RETURNS json
LANGUAGE sql VOLATILE SET enable_seqscan = off SET jit = off AS $$
    SELECT coalesce(json_agg(json_build_array(
        m.id, m.virtual_storage, json_build_object('repository', m.repository_id, 'from', m.source, 'to', m.target,
            'reason', m.reason, 'bytes', m.bytes, 'copies', m.copies),
        m.stage, m.cancelled, quorate_age(m.since),
        EXISTS (SELECT FROM deletions d WHERE d.repository_id = m.repository_id AND d.storage = m.target OFFSET 0),
        (SELECT json_build_array(r.relative_path, r.generation, r."primary", r.primary_epoch, quorate_up_to_date(r),
                    ARRAY(SELECT storage FROM repository_assignments a WHERE a.repository_id = r.repository_id))
         FROM repositories r WHERE r.repository_id = m.repository_id)
    ) ORDER BY m.stage = 'waiting', m.rank, m.id), '[]')
    FROM ((SELECT * FROM moves WHERE stage <> 'waiting' ORDER BY rank, id LIMIT started)
          UNION ALL
          (SELECT * FROM moves w WHERE stage = 'waiting'
             AND (targets IS NULL OR target IS NULL
                  OR (virtual_storage, target) IN (SELECT n ->> 0, n ->> 1 FROM json_array_elements(targets) AS n))
             AND (targets IS NULL OR NOT EXISTS (
                 SELECT FROM moves o WHERE o.repository_id = w.repository_id
                 AND (o.stage <> 'waiting' OR (o.rank, o.id) < (w.rank, w.id)) OFFSET 0))
           ORDER BY rank, id LIMIT waiting)) AS m;
$$;
COMMENT ON FUNCTION quorate_moves_next IS 'The started moves, and the waiting ones that are next, each with its repository.';

CREATE OR REPLACE FUNCTION quorate_move_advance(one moves, step json) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    assigned text[];
    current text[];
    others text[];
BEGIN
    IF step ->> 'do' = 'end' THEN
        DELETE FROM moves WHERE id = one.id;
        RETURN true;
    END IF;
    SELECT * INTO held FROM repositories WHERE repository_id = one.repository_id;
    IF (held.primary_epoch = (step ->> 'epoch')::bigint) IS NOT TRUE THEN
        RETURN false;
    END IF;
    assigned := ARRAY(SELECT storage FROM repository_assignments WHERE repository_id = one.repository_id);
    current := quorate_up_to_date(held);
    IF step ->> 'do' = 'start' AND one.stage = 'waiting' THEN
        IF one.target = ANY (assigned || quorate_marked(one.repository_id))
           OR EXISTS (SELECT FROM deletions WHERE repository_id = one.repository_id AND storage = one.target)
           OR EXISTS (SELECT FROM moves WHERE repository_id = one.repository_id AND stage <> 'waiting') THEN
            RETURN false;
        END IF;
        -- As an outdated member the target would be needed for writes.
        IF one.target <> ALL (current) AND one.target <> held."primary" AND EXISTS (
            SELECT FROM storage_repositories WHERE repository_id = one.repository_id AND storage = one.target) THEN
            DELETE FROM storage_repositories WHERE repository_id = one.repository_id AND storage = one.target;
        END IF;
        INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
        SELECT held.virtual_storage, held.relative_path, host, one.repository_id
        FROM (SELECT json_array_elements_text(step -> 'hosts') WHERE assigned = '{}' UNION SELECT one.target) AS new (host)
        WHERE host IS NOT NULL;
        -- A scan would find it half a second later.
        INSERT INTO replications (repository_id, virtual_storage, target, copies)
        SELECT one.repository_id, held.virtual_storage, one.target, cardinality(current)
        WHERE current <> '{}' AND one.target <> ALL (current) ON CONFLICT DO NOTHING;
        UPDATE moves SET stage = 'copying', since = clock_timestamp() WHERE id = one.id;
    ELSIF step ->> 'do' = 'roll_back' AND one.stage = 'copying' AND one.target IS NOT NULL THEN
        UPDATE moves SET source = target, target = NULL, reason = 'rollback', cancelled = false,
            copies = (step ->> 'copies')::integer, since = clock_timestamp()
        WHERE id = one.id;
    ELSIF step ->> 'do' = 'unassign' AND one.stage = 'copying' AND one.source <> held."primary" THEN
        others := ARRAY(SELECT unnest(assigned) INTERSECT SELECT unnest(array_remove(current, one.source)));
        IF cardinality(array_remove(assigned, one.source)) < one.copies OR (one.target IS NOT NULL AND one.target <> ALL (others))
           OR cardinality(others) < (CASE WHEN one.target IS NULL AND one.source = ANY (current) THEN one.copies ELSE 1 END) THEN
            RETURN false;
        END IF;
        UPDATE storage_repositories SET generation = generation + 1
        WHERE repository_id = one.repository_id AND generation = held.generation AND storage <> one.source;
        UPDATE repositories SET generation = generation + 1 WHERE repository_id = one.repository_id;
        DELETE FROM repository_assignments WHERE repository_id = one.repository_id AND storage = one.source;
        DELETE FROM replications WHERE repository_id = one.repository_id AND target = one.source;
        UPDATE moves SET stage = 'unassigned', since = clock_timestamp() WHERE id = one.id;
    ELSIF step ->> 'do' = 'forget' AND one.stage = 'unassigned' AND assigned <> '{}'
          AND one.source <> ALL (assigned || current || held."primary"::text) THEN
        DELETE FROM storage_repositories WHERE repository_id = one.repository_id AND storage = one.source;
        IF one.source = ANY (quorate_marked(one.repository_id)) THEN
            PERFORM quorate_end_marks(one.repository_id, one.source, 'completed');
        END IF;
        PERFORM quorate_deletion_add(held, one.source, NULL, (step ->> 'delay')::bigint);
        DELETE FROM moves WHERE id = one.id;
    ELSE
        RETURN false;
    END IF;
    RETURN true;
END $$;
COMMENT ON FUNCTION quorate_move_advance IS 'Makes one step of a move, if the locked repository allows it.';

CREATE OR REPLACE FUNCTION quorate_moves_advance(steps json) RETURNS json LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    step json;
    one moves%ROWTYPE;
    ids bigint[] := ARRAY(SELECT (s ->> 'repository')::bigint FROM json_array_elements(steps) AS s);
    made bigint[] := '{}';
BEGIN
    IF NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    PERFORM quorate_moves_lock();
    PERFORM FROM replications WHERE repository_id = ANY (ids) ORDER BY id FOR UPDATE;
    PERFORM FROM repositories WHERE repository_id = ANY (ids) ORDER BY repository_id FOR NO KEY UPDATE;
    -- The triggers would take most of the time. Their work is done once for all steps.
    PERFORM set_config('quorate.quiet', 'on', true), set_config('quorate.moving', 'on', true);
    FOR step IN SELECT json_array_elements(steps) LOOP
        SELECT * INTO one FROM moves WHERE id = (step ->> 'id')::bigint AND repository_id = (step ->> 'repository')::bigint;
        IF FOUND AND quorate_move_advance(one, step) THEN
            made := made || one.repository_id;
        END IF;
    END LOOP;
    PERFORM set_config('quorate.quiet', 'off', true), set_config('quorate.moving', 'off', true);
    IF made <> '{}' THEN
        ids := ARRAY(SELECT DISTINCT unnest(made));
        PERFORM quorate_raise_facts(ids);
        PERFORM quorate_repositories_changed(ids);
        PERFORM quorate_announce_each('replicas', (
            SELECT jsonb_agg(jsonb_build_array(virtual_storage, relative_path, repository_id))
            FROM repositories WHERE repository_id = ANY (ids)));
    END IF;
    RETURN json_build_object('outcome', 'done', 'copies', cardinality(made));
END $$;
COMMENT ON FUNCTION quorate_moves_advance IS 'Makes steps of moves. `copies` in the result counts those that were allowed.';
