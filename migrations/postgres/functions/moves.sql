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

-- A stable SQL function in FROM is inlined. A call of PL/pgSQL for each move takes several times as long as its index lookups.
CREATE OR REPLACE FUNCTION quorate_replica_sets(repository bigint, latest bigint)
RETURNS TABLE (assigned text[], up_to_date text[]) LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT storage::text FROM repository_assignments WHERE repository_id = repository),
        ARRAY(SELECT storage::text FROM storage_repositories WHERE repository_id = repository AND generation = latest
              AND storage <> ALL (ARRAY(SELECT storage FROM quorate_marks(repository))))
    OFFSET 0
$$;
COMMENT ON FUNCTION quorate_replica_sets IS 'The assigned storages of a repository, and those that `quorate_up_to_date` returns.';

CREATE OR REPLACE FUNCTION quorate_up_to_date(held repositories) RETURNS text[] LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    RETURN (SELECT up_to_date FROM quorate_replica_sets(held.repository_id, held.generation));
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
LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$ BEGIN
    RETURN (SELECT coalesce(json_agg(json_build_array(
        m.id, m.virtual_storage, json_build_object('repository', m.repository_id, 'from', m.source, 'to', m.target,
            'reason', m.reason, 'bytes', m.bytes, 'copies', m.copies),
        m.stage, m.cancelled, quorate_age(m.since),
        EXISTS (SELECT FROM deletions d WHERE d.repository_id = m.repository_id AND d.storage = m.target OFFSET 0),
        (SELECT json_build_array(r.relative_path, r.generation, r."primary", r.primary_epoch, up_to_date, assigned)
         FROM repositories r, quorate_replica_sets(r.repository_id, r.generation) WHERE r.repository_id = m.repository_id)
    ) ORDER BY m.stage = 'waiting', m.rank, m.id), '[]')
    FROM ((SELECT * FROM moves WHERE stage <> 'waiting' ORDER BY rank, id LIMIT started)
          UNION ALL
          (SELECT * FROM moves w WHERE stage = 'waiting'
             AND (targets IS NULL OR target IS NULL
                  OR (virtual_storage, target) IN (SELECT n ->> 0, n ->> 1 FROM json_array_elements(targets) AS n))
             AND (targets IS NULL OR NOT EXISTS (
                 SELECT FROM moves o WHERE o.repository_id = w.repository_id
                 AND (o.stage <> 'waiting' OR (o.rank, o.id) < (w.rank, w.id)) OFFSET 0))
           ORDER BY rank, id LIMIT waiting)) AS m);
END $$;
COMMENT ON FUNCTION quorate_moves_next IS 'The started moves, and the waiting ones that are next, each with its repository.';

CREATE OR REPLACE FUNCTION quorate_moves_allowed(wanted moves[], change text) RETURNS moves[] LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    CASE change
        WHEN 'start' THEN RETURN ARRAY(
            SELECT m FROM unnest(wanted) m WHERE m.stage = 'waiting'
              AND NOT EXISTS (SELECT FROM repository_assignments WHERE repository_id = m.repository_id AND storage = m.target OFFSET 0)
              AND NOT EXISTS (SELECT FROM quorate_marks(m.repository_id) WHERE storage = m.target OFFSET 0)
              AND NOT EXISTS (SELECT FROM deletions WHERE repository_id = m.repository_id AND storage = m.target OFFSET 0)
              AND NOT EXISTS (SELECT FROM moves WHERE repository_id = m.repository_id AND stage <> 'waiting' OFFSET 0));
        WHEN 'unassign' THEN RETURN ARRAY(
            SELECT m FROM unnest(wanted) m JOIN repositories r USING (repository_id), quorate_replica_sets(r.repository_id, r.generation),
            LATERAL (SELECT ARRAY(SELECT host FROM unnest(assigned) host WHERE host = ANY (up_to_date) AND host <> m.source) AS others
                     OFFSET 0) remaining
            WHERE m.stage = 'copying' AND m.source <> r."primary" AND cardinality(array_remove(assigned, m.source)) >= m.copies
              AND (m.target IS NULL OR m.target = ANY (others))
              AND cardinality(others) >= (CASE WHEN m.target IS NULL AND m.source = ANY (up_to_date) THEN m.copies ELSE 1 END));
        WHEN 'forget' THEN RETURN ARRAY(
            SELECT m FROM unnest(wanted) m JOIN repositories r USING (repository_id), quorate_replica_sets(r.repository_id, r.generation)
            WHERE m.stage = 'unassigned' AND assigned <> '{}' AND m.source <> ALL (assigned || up_to_date || r."primary"::text));
        WHEN 'roll_back' THEN RETURN ARRAY(SELECT m FROM unnest(wanted) m WHERE m.stage = 'copying' AND m.target IS NOT NULL);
        WHEN 'end' THEN RETURN wanted;
    END CASE;
END $$;
COMMENT ON FUNCTION quorate_moves_allowed IS 'The moves whose locked repositories allow this kind of step.';

CREATE OR REPLACE FUNCTION quorate_moves_start(chosen moves[], hosts json) RETURNS void LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    -- As an outdated member the target would be needed for writes.
    DELETE FROM storage_repositories s USING unnest(chosen) m JOIN repositories r USING (repository_id)
    WHERE s.repository_id = m.repository_id AND s.storage = m.target AND m.target <> r."primary"
      AND s.generation IS DISTINCT FROM r.generation;
    INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
    SELECT r.virtual_storage, r.relative_path, host, repository_id FROM unnest(chosen) m JOIN repositories r USING (repository_id),
    LATERAL (SELECT json_array_elements_text(hosts -> m.id::text)
             WHERE NOT EXISTS (SELECT FROM repository_assignments a WHERE a.repository_id = m.repository_id)
             UNION SELECT m.target) AS new (host)
    WHERE host IS NOT NULL;
    -- A scan would find them half a second later.
    INSERT INTO replications (repository_id, virtual_storage, target, copies)
    SELECT repository_id, r.virtual_storage, m.target, cardinality(up_to_date)
    FROM unnest(chosen) m JOIN repositories r USING (repository_id), quorate_replica_sets(r.repository_id, r.generation)
    WHERE up_to_date <> '{}' AND m.target <> ALL (up_to_date) ON CONFLICT DO NOTHING;
    UPDATE moves SET stage = 'copying', since = clock_timestamp() WHERE id = ANY (ARRAY(SELECT id FROM unnest(chosen)));
END $$;
COMMENT ON FUNCTION quorate_moves_start IS 'Assigns the targets. A repository without assignments first gets the `hosts` of its move.';

CREATE OR REPLACE FUNCTION quorate_moves_unassign(chosen moves[]) RETURNS void LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    UPDATE storage_repositories s SET generation = s.generation + 1 FROM unnest(chosen) m JOIN repositories r USING (repository_id)
    WHERE s.repository_id = m.repository_id AND s.generation = r.generation AND s.storage <> m.source;
    UPDATE repositories SET generation = generation + 1 WHERE repository_id = ANY (ARRAY(SELECT repository_id FROM unnest(chosen)));
    DELETE FROM repository_assignments a USING unnest(chosen) m WHERE a.repository_id = m.repository_id AND a.storage = m.source;
    DELETE FROM replications q USING unnest(chosen) m WHERE q.repository_id = m.repository_id AND q.target = m.source;
    UPDATE moves SET stage = 'unassigned', since = clock_timestamp() WHERE id = ANY (ARRAY(SELECT id FROM unnest(chosen)));
END $$;
COMMENT ON FUNCTION quorate_moves_unassign IS 'Ends the assignments of the sources, and makes their replicas outdated.';

CREATE OR REPLACE FUNCTION quorate_moves_forget(chosen moves[], delays json) RETURNS void LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    DELETE FROM storage_repositories s USING unnest(chosen) m WHERE s.repository_id = m.repository_id AND s.storage = m.source;
    PERFORM quorate_end_marks(repository_id, source, 'completed') FROM unnest(chosen) m
    WHERE EXISTS (SELECT FROM quorate_marks(m.repository_id) WHERE storage = m.source OFFSET 0);
    PERFORM quorate_deletion_add(r, m.source, NULL, (delays ->> m.id::text)::bigint)
    FROM unnest(chosen) m JOIN repositories r USING (repository_id);
    DELETE FROM moves WHERE id = ANY (ARRAY(SELECT id FROM unnest(chosen)));
END $$;
COMMENT ON FUNCTION quorate_moves_forget IS 'Replaces the records of the sources by deletions, each with the delay of its move.';

-- Each kind of step is made for all moves together. The joins must look each row up by its key.
CREATE OR REPLACE FUNCTION quorate_moves_advance(steps json) RETURNS json LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    kind record;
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
    FOR kind IN
        SELECT "do", array_agg(one) AS chosen, json_object_agg((one).id, coalesce(hosts, delay, copies)) AS details FROM (
            SELECT DISTINCT ON (s.repository) m AS one, s.*
            FROM json_to_recordset(steps) AS s (id bigint, repository bigint, epoch bigint, "do" text, hosts json, delay json, copies json),
            LATERAL (SELECT m FROM moves m WHERE m.id = s.id AND m.repository_id = s.repository OFFSET 0) found
            WHERE s."do" = 'end' OR s.epoch = (SELECT primary_epoch FROM repositories WHERE repository_id = s.repository)
            ORDER BY s.repository, s.id) under_epoch
        GROUP BY "do"
    LOOP
        kind.chosen := quorate_moves_allowed(kind.chosen, kind."do");
        CASE kind."do"
            WHEN 'start' THEN PERFORM quorate_moves_start(kind.chosen, kind.details);
            WHEN 'unassign' THEN PERFORM quorate_moves_unassign(kind.chosen);
            WHEN 'forget' THEN PERFORM quorate_moves_forget(kind.chosen, kind.details);
            WHEN 'end' THEN DELETE FROM moves WHERE id = ANY (ARRAY(SELECT id FROM unnest(kind.chosen)));
            WHEN 'roll_back' THEN
                UPDATE moves SET source = target, target = NULL, reason = 'rollback', cancelled = false,
                    copies = (kind.details ->> id::text)::integer, since = clock_timestamp()
                WHERE id = ANY (ARRAY(SELECT id FROM unnest(kind.chosen)));
        END CASE;
        made := made || ARRAY(SELECT repository_id FROM unnest(kind.chosen));
    END LOOP;
    PERFORM set_config('quorate.moving', 'off', true), quorate_replicas_changed(made);
    RETURN json_build_object('outcome', 'done', 'copies', cardinality(made));
END $$;
COMMENT ON FUNCTION quorate_moves_advance IS 'Makes steps of moves, one for each repository at most. `copies` in the result counts those that were allowed.';
