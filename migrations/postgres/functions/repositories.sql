-- Writes about repositories and their replicas.
-- `src/store/commit_rules.rs` has the same rules for SQLite and for the store in memory.

CREATE OR REPLACE FUNCTION quorate_fence(held repositories, own_epoch bigint, own_primary text) RETURNS json
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
    IF held.repository_id IS NULL THEN
        RETURN json_build_object('outcome', 'not_found');
    ELSIF own_epoch IS NULL THEN
        IF (SELECT profile FROM settings) IS DISTINCT FROM 'praefect' THEN
            RETURN quorate_refused('fence_required');
        END IF;
    ELSIF held.primary_epoch IS DISTINCT FROM own_epoch OR held."primary" IS DISTINCT FROM own_primary THEN
        RETURN json_build_object('outcome', 'stale', 'epoch', held.primary_epoch, 'primary', held."primary");
    END IF;
    IF NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_fence IS
    'NULL if the caller holds the current epoch, else the refusal. The caller has locked the repository, so this holds until the commit.';

CREATE OR REPLACE FUNCTION quorate_end_marks(repository bigint, target text, ended replication_job_state) RETURNS void
LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    UPDATE replication_queue SET state = ended, updated_at = timezone('UTC', clock_timestamp())
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
      AND (job ->> 'repository_id')::bigint = repository
      AND (target IS NULL OR job ->> 'target_node_storage' = target);
END $$;
COMMENT ON FUNCTION quorate_end_marks IS 'Ends the deletion marks of one replica, or of all if there is no storage.';

CREATE OR REPLACE FUNCTION quorate_repository_create(
    storage_of text, path text, on_disk text, wanted_id bigint, replicas json, recorded text, assigned json
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    own bigint;
    given bigint;
    ids regclass := pg_get_serial_sequence('repositories', 'repository_id');
    -- Read as a table, because functions of sequences keep a lock, and two transactions would then wait for each other below.
    given_last text := format('SELECT CASE WHEN is_called THEN last_value ELSE last_value - 1 END FROM %s', ids);
    last_id bigint;
BEGIN
    IF recorded IS NOT NULL THEN
        IF NOT quorate_era_holds() THEN
            RETURN json_build_object('outcome', 'era_changed');
        END IF;
        given := quorate_next_epoch();
    END IF;
    -- Moves the sequence past a requested id. `ALTER SEQUENCE` locks out other transactions, so that none takes a number between the
    -- read and `setval`. This comes before the first insert, because two transactions would otherwise wait for each other.
    IF wanted_id IS NOT NULL THEN
        EXECUTE given_last INTO last_id;
        IF wanted_id > last_id THEN
            EXECUTE format('ALTER SEQUENCE %s NO CYCLE', ids);
            EXECUTE given_last INTO last_id;
            PERFORM setval(ids, wanted_id) WHERE wanted_id > last_id;
        END IF;
    END IF;
    FOR attempt IN 1..100 LOOP -- An id of the sequence may have been taken by hand: try the next.
        INSERT INTO repositories (virtual_storage, relative_path, generation, "primary", repository_id, replica_path,
                                  primary_epoch)
        VALUES (storage_of, path, 0, recorded, coalesce(wanted_id, nextval(ids)), coalesce(on_disk, path), given)
        ON CONFLICT DO NOTHING RETURNING repository_id INTO own;
        EXIT WHEN own IS NOT NULL;
        IF EXISTS (SELECT FROM repositories WHERE virtual_storage = storage_of AND relative_path = path) THEN
            RETURN quorate_refused('path_taken');
        ELSIF wanted_id IS NOT NULL THEN
            RETURN quorate_refused('id_taken');
        END IF;
    END LOOP;
    IF own IS NULL THEN
        RETURN quorate_refused('id_taken');
    END IF;
    INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
    SELECT DISTINCT storage_of, path, storage, 0, own FROM json_array_elements_text(replicas) AS storage;
    INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
    SELECT DISTINCT storage_of, path, storage, own FROM json_array_elements_text(assigned) AS storage;
    RETURN json_build_object('outcome', 'done', 'repository', own, 'epoch', given);
END $$;
COMMENT ON FUNCTION quorate_repository_create IS 'Creates a repository with its replicas and assignments.';

CREATE OR REPLACE FUNCTION quorate_repository_remove(held repositories) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    places json := (SELECT coalesce(json_agg(storage ORDER BY storage COLLATE "C"), '[]'::json)
                    FROM storage_repositories WHERE repository_id = held.repository_id);
BEGIN
    PERFORM quorate_end_marks(held.repository_id, NULL, 'cancelled');
    DELETE FROM repositories WHERE repository_id = held.repository_id;
    RETURN json_build_object('outcome', 'done', 'replica_path', held.replica_path, 'storages', places);
END $$;
COMMENT ON FUNCTION quorate_repository_remove IS 'Deletes a repository that the caller has locked.';

CREATE OR REPLACE FUNCTION quorate_repository_delete(repository bigint, own_epoch bigint, own_primary text) RETURNS json
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR UPDATE;
    RETURN coalesce(quorate_fence(held, own_epoch, own_primary), quorate_repository_remove(held));
END $$;
COMMENT ON FUNCTION quorate_repository_delete IS 'Deletes a repository.';

CREATE OR REPLACE FUNCTION quorate_repository_discard(repository bigint) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR UPDATE;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'not_found');
    ELSIF held.generation IS DISTINCT FROM 0 THEN
        RETURN quorate_refused('facts_moved');
    ELSIF NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    RETURN quorate_repository_remove(held);
END $$;
COMMENT ON FUNCTION quorate_repository_discard IS 'Deletes a repository that was never written to.';

CREATE OR REPLACE FUNCTION quorate_repository_rename(repository bigint, own_epoch bigint, own_primary text, wanted text)
RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    answer json;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR UPDATE;
    answer := quorate_fence(held, own_epoch, own_primary);
    IF answer IS NOT NULL THEN
        RETURN answer;
    END IF;
    BEGIN -- Assignments follow by their foreign key.
        UPDATE repositories SET relative_path = wanted, facts_version = facts_version + 1
        WHERE repository_id = repository;
        UPDATE storage_repositories SET relative_path = wanted WHERE repository_id = repository;
        UPDATE replication_queue SET job = jsonb_set(job, '{relative_path}', to_jsonb(wanted))
        WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
          AND (job ->> 'repository_id')::bigint = repository;
    EXCEPTION WHEN unique_violation THEN
        RETURN quorate_refused('path_taken');
    END;
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_repository_rename IS 'Changes the path of a repository.';

CREATE OR REPLACE FUNCTION quorate_authoritative_set(repository bigint, place text, seen_facts bigint, operator text, own bigint)
RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    raised bigint;
    given bigint;
    decided text := gen_random_uuid()::text;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'not_found');
    ELSIF held.facts_version <> seen_facts THEN
        RETURN quorate_refused('facts_moved');
    ELSIF NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    -- Higher than every replica, even if another writer left the repository without a generation.
    raised := greatest(held.generation, -1,
        (SELECT max(generation) FROM storage_repositories WHERE repository_id = repository)) + 1;
    given := quorate_next_epoch();
    -- The chosen replica must not be deleted.
    PERFORM quorate_end_marks(repository, place, 'cancelled');
    INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
    VALUES (held.virtual_storage, held.relative_path, place, raised, repository)
    ON CONFLICT (repository_id, storage) DO UPDATE
        SET generation = excluded.generation, relative_path = excluded.relative_path;
    INSERT INTO decisions (id, supervisor, incarnation, kind, why, evidence)
    VALUES (decided, operator, own, 'authoritative', 'authoritative', '{}');
    INSERT INTO primary_changes (epoch, repository_id, previous, current, decision)
    VALUES (given, repository, held."primary", place, decided);
    UPDATE repositories SET generation = raised, "primary" = place, primary_epoch = given
    WHERE repository_id = repository;
    RETURN json_build_object('outcome', 'done', 'epoch', given);
END $$;
COMMENT ON FUNCTION quorate_authoritative_set IS 'An operator''s choice: this replica has the current data, and is the primary.';

CREATE OR REPLACE FUNCTION quorate_assignments_replace(repository bigint, seen_facts bigint, wanted json) RETURNS json
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    who text[] := ARRAY(SELECT json_array_elements_text(wanted));
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'not_found');
    ELSIF held.facts_version <> seen_facts THEN
        RETURN quorate_refused('facts_moved');
    END IF;
    DELETE FROM repository_assignments WHERE repository_id = repository AND NOT storage = ANY (who);
    INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
    SELECT held.virtual_storage, held.relative_path, unnest(who), repository
    ON CONFLICT DO NOTHING;
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_assignments_replace IS 'Replaces the storages that a repository is assigned to.';

CREATE OR REPLACE FUNCTION quorate_storage_update(storage_of text, place text, new_priority integer, new_draining boolean)
RETURNS json LANGUAGE plpgsql VOLATILE AS $$
BEGIN
    INSERT INTO storages AS s (virtual_storage, storage, priority, draining)
    VALUES (storage_of, place, coalesce(new_priority, 100), coalesce(new_draining, false))
    ON CONFLICT (virtual_storage, storage) DO UPDATE
        SET priority = coalesce(new_priority, s.priority), draining = coalesce(new_draining, s.draining),
            draining_until = CASE WHEN new_draining IS NULL THEN s.draining_until END;
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_storage_update IS 'Changes the priority of a storage, or whether it drains.';

-- There is one mark for each path (`delete_replica_unique_index`). A Praefect may set it without a lock on the repository, or have left
-- one there for an earlier repository of this path.
CREATE OR REPLACE FUNCTION quorate_replica_mark(repository bigint, place text) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    queue text;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'not_found');
    ELSIF NOT EXISTS (SELECT FROM storage_repositories WHERE repository_id = repository AND storage = place) THEN
        RETURN quorate_refused('replica_not_found');
    ELSIF held."primary" IS NOT DISTINCT FROM place THEN
        RETURN quorate_refused('is_primary');
    END IF;
    queue := held.virtual_storage || '|' || place || '|' || held.relative_path;
    INSERT INTO replication_queue_lock (id) VALUES (queue) ON CONFLICT DO NOTHING;
    INSERT INTO replication_queue (lock_id, job)
    SELECT queue, jsonb_build_object(
        'change', 'delete_replica', 'repository_id', repository, 'virtual_storage', held.virtual_storage,
        'relative_path', held.relative_path, 'replica_path', held.replica_path, 'target_node_storage', place,
        'source_node_storage', '', 'params', NULL)
    WHERE NOT EXISTS (SELECT FROM replication_queue WHERE state NOT IN ('completed', 'dead', 'cancelled')
                      AND job ->> 'change' = 'delete_replica' AND (job ->> 'repository_id')::bigint = repository)
    ON CONFLICT DO NOTHING;
    IF FOUND OR EXISTS (SELECT FROM replication_queue WHERE state NOT IN ('completed', 'dead', 'cancelled')
                        AND job ->> 'change' = 'delete_replica' AND (job ->> 'repository_id')::bigint = repository
                        AND job ->> 'target_node_storage' = place) THEN
        RETURN json_build_object('outcome', 'done');
    END IF;
    RETURN quorate_refused('deletion_pending');
END $$;
COMMENT ON FUNCTION quorate_replica_mark IS 'Marks a replica for deletion, in Praefect''s queue.';

CREATE OR REPLACE FUNCTION quorate_replica_delete(repository bigint, own_epoch bigint, own_primary text, place text)
RETURNS json LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    held repositories%ROWTYPE;
    answer json;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    answer := quorate_fence(held, own_epoch, own_primary);
    IF answer IS NOT NULL THEN
        RETURN answer;
    ELSIF held."primary" IS NOT DISTINCT FROM place THEN
        RETURN quorate_refused('is_primary');
    END IF;
    DELETE FROM storage_repositories WHERE repository_id = repository AND storage = place;
    IF NOT FOUND THEN
        RETURN quorate_refused('replica_not_found');
    END IF;
    PERFORM quorate_end_marks(repository, place, 'completed');
    RETURN json_build_object('outcome', 'done');
END $$;
COMMENT ON FUNCTION quorate_replica_delete IS 'Deletes a replica.';
