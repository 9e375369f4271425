-- Triggers that raise a repository's `facts_version`, which elections compare, also for changes by other programs.
--
-- Lock order: a repository's row, then its replicas, assignments and deletion marks. A trigger on these three runs when their rows are
-- locked already, so it never waits for the repository's row. If that row is locked, the trigger adds a line to `pending_facts`, and the
-- next election of this repository raises the version.

CREATE OR REPLACE FUNCTION quorate_raise_pending(ids bigint[]) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    IF NOT EXISTS (SELECT FROM pending_facts) THEN
        RETURN false;
    END IF;
    WITH taken AS (DELETE FROM pending_facts WHERE repository_id = ANY (ids) RETURNING repository_id)
    UPDATE repositories SET facts_version = facts_version + 1 WHERE repository_id IN (SELECT repository_id FROM taken);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION quorate_raise_pending IS
    'Raises the versions that `pending_facts` lists. Returns whether there were any. The caller has locked the repositories.';

-- Statements with `ANY (ids)` would be planned at each call, which takes longer than they do. A plan that is kept must use indexes, even if it
-- is made while the tables are small.
CREATE OR REPLACE FUNCTION quorate_raise_facts(ids bigint[]) RETURNS void LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    free bigint[] := ARRAY(SELECT repository_id FROM repositories WHERE repository_id = ANY (ids)
                           ORDER BY repository_id FOR NO KEY UPDATE SKIP LOCKED);
    held jsonb;
BEGIN
    UPDATE repositories SET facts_version = facts_version + 1 WHERE repository_id = ANY (free);
    PERFORM quorate_raise_pending(free);
    PERFORM quorate_announce_unfit(free);
    IF cardinality(free) < cardinality(ids) THEN
        held := (SELECT jsonb_agg(jsonb_build_array(virtual_storage, relative_path, repository_id)) FROM repositories
                 WHERE repository_id = ANY (ids) AND repository_id <> ALL (free));
    END IF;
    IF held IS NOT NULL THEN
        -- Decisions use facts that are much younger than an hour.
        DELETE FROM pending_facts WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM pending_facts WHERE at < clock_timestamp() - interval '1 hour' FOR UPDATE SKIP LOCKED));
        INSERT INTO pending_facts (repository_id) SELECT (m ->> 2)::bigint FROM jsonb_array_elements(held) AS m;
        -- The transaction with the lock may elect a storage that this change makes ineligible. So this one notifies, too.
        PERFORM quorate_announce_each('primaries', held);
    END IF;
END $$;
COMMENT ON FUNCTION quorate_raise_facts IS
    'Raises the facts versions of these repositories, or adds them to `pending_facts` if they are locked.';

CREATE OR REPLACE FUNCTION quorate_replicas_changed(ids bigint[]) RETURNS void LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    moved jsonb;
BEGIN
    WITH raised AS (
        UPDATE repositories SET facts_version = facts_version + 1 WHERE repository_id = ANY (ids)
        RETURNING virtual_storage, relative_path, repository_id
    ) SELECT jsonb_agg(jsonb_build_array(virtual_storage, relative_path, repository_id)) INTO moved FROM raised;
    PERFORM set_config('quorate.quiet', 'off', true);
    IF moved IS NOT NULL THEN
        PERFORM quorate_raise_pending(ids), quorate_announce_unfit(ids), quorate_repositories_changed(ids),
            quorate_announce_each('replicas', moved);
    END IF;
END $$;
COMMENT ON FUNCTION quorate_replicas_changed IS
    'Ends `quorate.quiet`, and does the work of the triggers once for these repositories, which the caller has locked.';

-- A Praefect raises the generations of replicas and of their repository in one statement. That changes neither who is up to date nor
-- whether the primary can stay, so this trigger leaves it to the one on the repository.
CREATE OR REPLACE FUNCTION quorate_replicas_moved() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    moved jsonb;
    ids bigint[];
BEGIN
    IF current_setting('quorate.quiet', true) = 'on' THEN
        RETURN NULL;
    ELSIF TG_OP = 'INSERT' THEN
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path, repository_id)) FROM new_rows);
    ELSIF TG_OP = 'DELETE' THEN
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path, repository_id)) FROM old_rows);
    ELSE -- A verification stamp is no fact.
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(place.virtual_storage, place.relative_path, repository_id))
                  FROM new_rows n FULL JOIN old_rows o USING (repository_id, storage),
                       LATERAL (VALUES (n.virtual_storage, n.relative_path), (o.virtual_storage, o.relative_path))
                           AS place (virtual_storage, relative_path)
                  WHERE (n.generation, n.virtual_storage, n.relative_path)
                        IS DISTINCT FROM (o.generation, o.virtual_storage, o.relative_path)
                    AND place.virtual_storage IS NOT NULL
                    AND NOT (n.generation = o.generation + 1 AND n.relative_path = o.relative_path AND EXISTS (
                        SELECT FROM repositories r WHERE r.repository_id = n.repository_id
                        AND r.generation = n.generation AND r.xmin = pg_current_xact_id()::xid)) IS TRUE);
    END IF;
    IF moved IS NOT NULL THEN
        ids := ARRAY(SELECT DISTINCT (m ->> 2)::bigint FROM jsonb_array_elements(moved) AS m);
        PERFORM quorate_raise_facts(ids);
        PERFORM quorate_repositories_changed(ids);
        PERFORM quorate_announce_each('replicas', moved);
    END IF;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_replicas_moved IS 'Trigger: changed replicas.';
CREATE OR REPLACE TRIGGER quorate_replicas_inserted AFTER INSERT ON storage_repositories
    REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_replicas_moved();
CREATE OR REPLACE TRIGGER quorate_replicas_updated AFTER UPDATE ON storage_repositories
    REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT
    EXECUTE FUNCTION quorate_replicas_moved();
CREATE OR REPLACE TRIGGER quorate_replicas_deleted AFTER DELETE ON storage_repositories
    REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_replicas_moved();

CREATE OR REPLACE FUNCTION quorate_assignments_moved() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    moved jsonb;
    ids bigint[];
BEGIN
    IF current_setting('quorate.moving', true) = 'on' THEN
        RETURN NULL;
    ELSIF TG_OP = 'INSERT' THEN
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path, repository_id)) FROM new_rows);
    ELSIF TG_OP = 'DELETE' THEN
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path, repository_id)) FROM old_rows);
    ELSE
        moved := (SELECT jsonb_agg(DISTINCT jsonb_build_array(virtual_storage, relative_path, repository_id))
                  FROM (SELECT * FROM new_rows UNION ALL SELECT * FROM old_rows) rows);
    END IF;
    IF moved IS NOT NULL THEN
        ids := ARRAY(SELECT DISTINCT (m ->> 2)::bigint FROM jsonb_array_elements(moved) AS m);
        PERFORM quorate_raise_facts(ids);
        -- An import records its repositories itself.
        PERFORM quorate_repositories_changed(ids) WHERE current_setting('quorate.quiet', true) IS DISTINCT FROM 'on';
        PERFORM quorate_announce_each('replicas', moved);
    END IF;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_assignments_moved IS 'Trigger: changed assignments.';
CREATE OR REPLACE TRIGGER quorate_assignments_inserted AFTER INSERT ON repository_assignments
    REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_assignments_moved();
CREATE OR REPLACE TRIGGER quorate_assignments_updated AFTER UPDATE ON repository_assignments
    REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT
    EXECUTE FUNCTION quorate_assignments_moved();
CREATE OR REPLACE TRIGGER quorate_assignments_deleted AFTER DELETE ON repository_assignments
    REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_assignments_moved();

CREATE OR REPLACE FUNCTION quorate_marks_moved() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ids bigint[];
BEGIN
    IF TG_OP = 'INSERT' THEN
        ids := (SELECT array_agg(DISTINCT (job ->> 'repository_id')::bigint) FROM new_rows
                WHERE job ->> 'change' = 'delete_replica' AND job ->> 'repository_id' IS NOT NULL);
    ELSIF TG_OP = 'DELETE' THEN
        ids := (SELECT array_agg(DISTINCT (job ->> 'repository_id')::bigint) FROM old_rows
                WHERE job ->> 'change' = 'delete_replica' AND job ->> 'repository_id' IS NOT NULL);
    ELSE
        ids := (SELECT array_agg(DISTINCT (job ->> 'repository_id')::bigint) FROM (
                    SELECT job FROM new_rows UNION ALL SELECT job FROM old_rows) moved
                WHERE job ->> 'change' = 'delete_replica' AND job ->> 'repository_id' IS NOT NULL);
    END IF;
    IF ids IS NOT NULL THEN
        PERFORM quorate_raise_facts(ids);
        PERFORM quorate_repositories_changed(ids);
    END IF;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_marks_moved IS 'Trigger: replicas marked for deletion, in Praefect''s queue.';
CREATE OR REPLACE TRIGGER quorate_marks_inserted AFTER INSERT ON replication_queue
    REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_marks_moved();
CREATE OR REPLACE TRIGGER quorate_marks_updated AFTER UPDATE ON replication_queue
    REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT
    EXECUTE FUNCTION quorate_marks_moved();
CREATE OR REPLACE TRIGGER quorate_marks_deleted AFTER DELETE ON replication_queue
    REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION quorate_marks_moved();

CREATE OR REPLACE FUNCTION quorate_all_moved() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM quorate_raise_facts(ARRAY(SELECT repository_id FROM repositories));
    PERFORM quorate_repositories_changed(NULL);
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_all_moved IS 'Trigger: a TRUNCATE, which names no rows. All versions are raised.';
CREATE OR REPLACE TRIGGER quorate_replicas_truncated AFTER TRUNCATE ON storage_repositories
    FOR EACH STATEMENT EXECUTE FUNCTION quorate_all_moved();
CREATE OR REPLACE TRIGGER quorate_assignments_truncated AFTER TRUNCATE ON repository_assignments
    FOR EACH STATEMENT EXECUTE FUNCTION quorate_all_moved();
CREATE OR REPLACE TRIGGER quorate_marks_truncated AFTER TRUNCATE ON replication_queue
    FOR EACH STATEMENT EXECUTE FUNCTION quorate_all_moved();

CREATE OR REPLACE FUNCTION quorate_all_unsynced() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate_announce('replicas', '{}');
    RETURN NULL;
END $$;
COMMENT ON FUNCTION quorate_all_unsynced IS 'Trigger: a TRUNCATE of the replicas, for the change feed.';
CREATE OR REPLACE TRIGGER quorate_synced_truncated AFTER TRUNCATE ON storage_repositories
    FOR EACH STATEMENT EXECUTE FUNCTION quorate_all_unsynced();

CREATE OR REPLACE FUNCTION quorate_lock_repository() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM FROM repositories WHERE repository_id = NEW.repository_id FOR NO KEY UPDATE;
    RETURN NEW;
END $$;
COMMENT ON FUNCTION quorate_lock_repository IS
    'Trigger: locks the repository before a new replica, to keep the lock order in the replication of a Praefect.';
CREATE OR REPLACE TRIGGER quorate_lock_repository BEFORE INSERT ON storage_repositories
    FOR EACH ROW WHEN (current_setting('quorate.quiet', true) IS DISTINCT FROM 'on')
    EXECUTE FUNCTION quorate_lock_repository();
