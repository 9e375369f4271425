-- Data that nodes are to delete.
-- `src/store/placement/commit_rules.rs` has the same rules for SQLite and for the store in memory.

CREATE OR REPLACE FUNCTION quorate_deletion_add(held repositories, place text, last_epoch bigint, delay_ms bigint) RETURNS void
LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    INSERT INTO deletions AS d (repository_id, virtual_storage, storage, relative_path, replica_path, erases, epoch, due_at)
    VALUES (held.repository_id, held.virtual_storage, place, held.relative_path, held.replica_path, last_epoch IS NOT NULL,
            coalesce(last_epoch, held.primary_epoch), clock_timestamp() + delay_ms * interval '1 millisecond')
    ON CONFLICT (repository_id, storage) DO UPDATE
        SET relative_path = excluded.relative_path, erases = excluded.erases, epoch = excluded.epoch,
            due_at = excluded.due_at, done_at = NULL, error = NULL;
END $$;
COMMENT ON FUNCTION quorate_deletion_add IS 'Has a node delete a replica. With an epoch the whole repository was removed under it.';

CREATE OR REPLACE FUNCTION quorate_repository_erase(
    repository bigint, own_epoch bigint, own_primary text, hosts json, delay_ms bigint
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    answer json;
    given bigint;
BEGIN
    PERFORM quorate_moves_lock();
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR UPDATE;
    answer := quorate_fence(held, own_epoch, own_primary);
    IF answer IS NOT NULL THEN
        RETURN answer;
    END IF;
    given := quorate_next_epoch();
    PERFORM quorate_deletion_add(held, place, given, delay_ms) FROM (
        SELECT json_array_elements_text(hosts)
        UNION SELECT storage FROM storage_repositories WHERE repository_id = repository
        UNION SELECT storage FROM repository_assignments WHERE repository_id = repository
        UNION SELECT source FROM moves WHERE repository_id = repository AND stage = 'unassigned'
        UNION SELECT storage FROM deletions WHERE repository_id = repository AND done_at IS NULL) AS having_data (place);
    RETURN quorate_repository_remove(held);
END $$;
COMMENT ON FUNCTION quorate_repository_erase IS 'Deletes a repository, and has every node that may have its data delete that.';

CREATE OR REPLACE FUNCTION quorate_deletion_row(one deletions, recorded text) RETURNS json LANGUAGE sql VOLATILE AS $$
    SELECT json_build_array(one.id, one.repository_id, one.virtual_storage, one.storage, one.relative_path, one.replica_path,
                            one.erases, one.epoch, recorded, one.error);
$$;
COMMENT ON FUNCTION quorate_deletion_row IS 'A deletion as JSON, with the primary of its repository.';

CREATE OR REPLACE FUNCTION quorate_deletions_take(nodes json, size bigint, lease_ms bigint) RETURNS json
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    one deletions%ROWTYPE;
    held repositories%ROWTYPE;
    ids bigint[];
    owners bigint[];
    assigned text[];
    taken json[] := '{}';
BEGIN
    IF NOT quorate_era_holds() THEN
        RETURN json_build_object('taken', taken);
    END IF;
    PERFORM quorate_moves_lock();
    SELECT array_agg(id), array_agg(repository_id) INTO ids, owners FROM (
        SELECT d.* FROM json_array_elements(nodes) AS n, LATERAL (
            SELECT id, repository_id, due_at FROM deletions
            WHERE done_at IS NULL AND virtual_storage = n ->> 0 AND storage = n ->> 1 AND due_at <= statement_timestamp()
            ORDER BY due_at LIMIT size) d
        ORDER BY due_at LIMIT size) due;
    PERFORM FROM replications WHERE repository_id = ANY (owners) ORDER BY id FOR UPDATE;
    PERFORM FROM repositories WHERE repository_id = ANY (owners) ORDER BY repository_id FOR NO KEY UPDATE;
    FOR one IN SELECT * FROM deletions WHERE id = ANY (ids) AND done_at IS NULL ORDER BY id FOR UPDATE LOOP
        SELECT * INTO held FROM repositories WHERE repository_id = one.repository_id AND NOT one.erases;
        assigned := ARRAY(SELECT storage FROM repository_assignments WHERE repository_id = held.repository_id);
        IF (CASE WHEN one.erases THEN
                EXISTS (SELECT FROM repositories WHERE virtual_storage = one.virtual_storage AND relative_path = one.relative_path)
            ELSE assigned = '{}' OR one.storage = ANY (assigned) OR one.storage IS NOT DISTINCT FROM held."primary"
                OR EXISTS (SELECT FROM storage_repositories WHERE repository_id = one.repository_id AND storage = one.storage)
            END) THEN
            UPDATE deletions SET done_at = clock_timestamp(), error = 'the data is kept' WHERE id = one.id;
        ELSIF one.erases OR (held."primary" IS NOT NULL AND cardinality(assigned) / 2 < (
            SELECT count(*) FROM json_array_elements(nodes) AS n
            WHERE n ->> 0 = one.virtual_storage AND n ->> 1 = ANY (assigned) AND n ->> 1 = ANY (quorate_up_to_date(held)))) THEN
            DELETE FROM replications WHERE repository_id = held.repository_id AND target = one.storage;
            UPDATE deletions SET epoch = coalesce(held.primary_epoch, epoch), relative_path = coalesce(held.relative_path, relative_path),
                due_at = clock_timestamp() + lease_ms * interval '1 millisecond'
            WHERE id = one.id RETURNING * INTO one;
            taken := taken || quorate_deletion_row(one, held."primary");
        ELSE
            UPDATE deletions SET due_at = clock_timestamp() + interval '5 seconds', error = 'too few other replicas are up to date'
            WHERE id = one.id;
        END IF;
    END LOOP;
    RETURN json_build_object('taken', taken);
END $$;
COMMENT ON FUNCTION quorate_deletions_take IS
    'Permits the due deletions on these healthy nodes whose repository has an up-to-date majority on them, or was removed.';

CREATE OR REPLACE FUNCTION quorate_deletions_end(results json) RETURNS json LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    PERFORM quorate_moves_lock();
    UPDATE deletions SET error = r ->> 2, done_at = CASE WHEN r ->> 2 IS NULL THEN clock_timestamp() END,
        due_at = clock_timestamp() + interval '5 seconds' * (1 << least(attempts, 4)), attempts = attempts + 1
    FROM json_array_elements(results) AS r WHERE id = (r ->> 0)::bigint AND epoch = (r ->> 1)::bigint AND done_at IS NULL;
    DELETE FROM deletions WHERE id = ANY (ARRAY(
        SELECT id FROM deletions WHERE done_at < statement_timestamp() - interval '1 day' LIMIT 1000));
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_deletions_end IS 'Records which deletions have ended, and the errors of the others.';

CREATE OR REPLACE FUNCTION quorate_deletion_cancel(repository bigint, place text) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    PERFORM quorate_moves_lock();
    DELETE FROM deletions WHERE repository_id = repository AND storage = place AND NOT erases
    AND epoch < (SELECT primary_epoch FROM repositories WHERE repository_id = repository);
    UPDATE deletions SET done_at = coalesce(done_at, clock_timestamp()) WHERE repository_id = repository AND storage = place AND NOT erases;
    RETURN NOT FOUND;
END $$;
COMMENT ON FUNCTION quorate_deletion_cancel IS 'Ends a deletion. False: a call under the current epoch may still reach its node.';
