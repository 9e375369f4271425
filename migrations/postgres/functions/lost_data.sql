-- Nodes that lost data, and writes that the database has forgotten.
-- `src/store/commit_rules.rs` has the same rules for SQLite and for the store in memory.

CREATE OR REPLACE FUNCTION quorate_epoch_logs_record(wanted json) RETURNS json LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    -- In one order, so that two supervisors never wait for each other.
    PERFORM 1 FROM epoch_logs l
    JOIN json_to_recordset(wanted) AS w (virtual_storage text, storage text) USING (virtual_storage, storage)
    ORDER BY l.virtual_storage, l.storage FOR UPDATE OF l;
    UPDATE epoch_logs l SET log = w.log, highest = w.highest, recorded_at = clock_timestamp()
    FROM json_to_recordset(wanted) AS w (virtual_storage text, storage text, seen boolean, seen_log text,
                                         seen_highest bigint, log text, highest bigint)
    WHERE w.seen AND l.virtual_storage = w.virtual_storage AND l.storage = w.storage
      AND l.log IS NOT DISTINCT FROM w.seen_log AND l.highest IS NOT DISTINCT FROM w.seen_highest;
    INSERT INTO epoch_logs (virtual_storage, storage, log, highest)
    SELECT virtual_storage, storage, log, highest
    FROM json_to_recordset(wanted) AS w (virtual_storage text, storage text, seen boolean, log text, highest bigint)
    WHERE NOT seen ORDER BY virtual_storage, storage
    ON CONFLICT DO NOTHING;
    RETURN (SELECT coalesce(json_agg(json_build_object('virtual_storage', virtual_storage, 'storage', storage, 'log', l.log,
                                                       'highest', l.highest)), '[]')
            FROM epoch_logs l
            JOIN json_to_recordset(wanted) AS w (virtual_storage text, storage text) USING (virtual_storage, storage));
END $$;
COMMENT ON FUNCTION quorate_epoch_logs_record IS
    'Replaces each record of an epoch log that is still the one seen. Returns the records.';

-- Generation g becomes -1 - g. A negative generation is never that of the repository, so the replica is neither elected nor read from
-- until its generation is set again.
CREATE OR REPLACE FUNCTION quorate_replicas_lose(
    storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    ids bigint[];
    lost bigint;
BEGIN
    IF guarded THEN
        PERFORM 1 FROM epoch_logs
        WHERE virtual_storage = storage_of AND storage = place
          AND log IS NOT DISTINCT FROM seen_log AND highest IS NOT DISTINCT FROM seen_highest
        FOR UPDATE;
        IF NOT FOUND THEN
            RETURN 'null';
        END IF;
    END IF;
    ids := ARRAY(SELECT repository_id FROM storage_repositories
                 WHERE repository_id > behind AND storage = place AND virtual_storage = storage_of AND generation >= 0
                 ORDER BY repository_id LIMIT 1000);
    -- Repositories before their replicas, in order of id, as every writer locks them.
    PERFORM 1 FROM repositories WHERE repository_id = ANY (ids) ORDER BY repository_id FOR NO KEY UPDATE;
    UPDATE storage_repositories SET generation = -1 - generation
    WHERE repository_id = ANY (ids) AND storage = place AND generation >= 0;
    GET DIAGNOSTICS lost = ROW_COUNT;
    RETURN json_build_object('replicas', lost, 'next', ids[cardinality(ids)]);
END $$;
COMMENT ON FUNCTION quorate_replicas_lose IS
    'Marks up to a thousand replicas of a storage as lost. With `guarded`, only while this epoch log is on record.';

CREATE OR REPLACE FUNCTION quorate_replicas_and_claims_lose(
    storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    one replications%ROWTYPE;
    held repositories%ROWTYPE;
BEGIN
    IF guarded AND NOT EXISTS (
        SELECT FROM epoch_logs WHERE virtual_storage = storage_of AND storage = place
          AND log IS NOT DISTINCT FROM seen_log AND highest IS NOT DISTINCT FROM seen_highest) THEN
        RETURN 'null';
    END IF;
    FOR one IN SELECT * FROM replications WHERE supervisor IS NOT NULL AND virtual_storage = storage_of AND target = place
               ORDER BY id FOR UPDATE
    LOOP
        IF one.job IS NOT NULL THEN
            SELECT * INTO held FROM repositories WHERE repository_id = one.repository_id;
            PERFORM quorate_job_end(one.job, held, place, 'ready');
        END IF;
        UPDATE replications SET free_at = NULL, supervisor = NULL, incarnation = NULL, source = NULL, job = NULL WHERE id = one.id;
    END LOOP;
    RETURN quorate_replicas_lose(storage_of, place, behind, guarded, seen_log, seen_highest);
END $$;
COMMENT ON FUNCTION quorate_replicas_and_claims_lose IS
    'As `quorate_replicas_lose`, and first ends the transfers to this storage, because their data may be lost, too.';

-- After a forgotten write only the replicas that have it are up to date. After a forgotten election the last primary stays, under a new
-- epoch, if its replica is up to date. The same rule in Rust: `Repository::record_forgotten`.
CREATE OR REPLACE FUNCTION quorate_forgotten_record(wanted json) RETURNS bigint LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    one record;
    held repositories%ROWTYPE;
    changed bigint := 0;
    has_write boolean;
    has_election boolean;
BEGIN
    -- In order of id, as every writer locks repositories.
    FOR one IN SELECT * FROM json_to_recordset(wanted)
               AS w (id bigint, generation bigint, expected bigint, storages json, writes json, epoch bigint, "primary" text)
               ORDER BY id LOOP
        SELECT * INTO held FROM repositories WHERE repository_id = one.id FOR NO KEY UPDATE;
        CONTINUE WHEN NOT FOUND;
        has_write := coalesce(one.generation >= coalesce(held.generation, -1), false)
            AND (one.expected IS NULL OR one.expected IS NOT DISTINCT FROM held.generation);
        has_election := coalesce(one.epoch > coalesce(held.primary_epoch, 0), false);
        IF has_write THEN
            UPDATE repositories SET generation = one.generation
            WHERE repository_id = one.id AND generation IS DISTINCT FROM one.generation;
            INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
            SELECT held.virtual_storage, held.relative_path, storage, one.generation, one.id
            FROM json_array_elements_text(one.storages) AS storage
            ON CONFLICT (repository_id, storage) DO UPDATE SET generation = excluded.generation
                WHERE storage_repositories.generation <> excluded.generation;
            has_write := FOUND OR one.generation IS DISTINCT FROM held.generation;
            -- The next comparison would take an earlier write that is not on record for a lost one.
            UPDATE storage_repositories sr SET generation = earlier.value::bigint FROM json_each_text(one.writes) AS earlier
            WHERE sr.repository_id = one.id AND sr.storage = earlier.key AND sr.generation BETWEEN 0 AND earlier.value::bigint - 1;
            has_write := has_write OR FOUND;
        END IF;
        IF has_election THEN
            UPDATE repositories r SET primary_epoch = quorate_next_epoch(), "primary" = (
                SELECT storage FROM storage_repositories sr
                WHERE sr.repository_id = one.id AND sr.storage = one."primary" AND sr.generation = r.generation
                  AND NOT sr.storage = ANY (quorate_marked(one.id)))
            WHERE repository_id = one.id;
        END IF;
        changed := changed + (has_write OR has_election)::integer;
    END LOOP;
    RETURN changed;
END $$;
COMMENT ON FUNCTION quorate_forgotten_record IS
    'Records writes and elections that nodes know and the database has forgotten. Returns the number of changed repositories.';
