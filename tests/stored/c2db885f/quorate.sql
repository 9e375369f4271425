--
-- PostgreSQL database dump
--

\restrict KjsC1WZgSe0MuH65APM2HCTaQCjzclZpj9tuyiKLrygkXCAmqddmZuvzIDH8qWL

-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: replication_job_state; Type: TYPE; Schema: public; Owner: -
--

CREATE TYPE public.replication_job_state AS ENUM (
    'ready',
    'in_progress',
    'completed',
    'cancelled',
    'failed',
    'dead'
);


--
-- Name: notify_on_change(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.notify_on_change() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION notify_on_change(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.notify_on_change() IS 'Trigger: Praefect''s notifications, if the settings ask for them.';


--
-- Name: quorate_age(timestamp with time zone); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_age(stamp timestamp with time zone) RETURNS bigint
    LANGUAGE sql STABLE
    AS $$
    SELECT quorate_micros(statement_timestamp() - CASE WHEN isfinite(stamp) THEN stamp END)
$$;


--
-- Name: FUNCTION quorate_age(stamp timestamp with time zone); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_age(stamp timestamp with time zone) IS 'Age of a time stamp in microseconds, at the start of the statement. NULL if it is infinite, which only other writers store.';


--
-- Name: quorate_all_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_all_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_raise_facts(ARRAY(SELECT repository_id FROM repositories));
    PERFORM quorate_repositories_changed(NULL);
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_all_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_all_moved() IS 'Trigger: a TRUNCATE, which names no rows. All versions are raised.';


--
-- Name: quorate_all_unsynced(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_all_unsynced() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM quorate_announce('replicas', '{}');
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_all_unsynced(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_all_unsynced() IS 'Trigger: a TRUNCATE of the replicas, for the change feed.';


--
-- Name: quorate_announce(text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_announce(what text, about text) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_announce_keys(what, ARRAY[about]);
END $$;


--
-- Name: FUNCTION quorate_announce(what text, about text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_announce(what text, about text) IS 'Adds a change to the feed and notifies listeners.';


--
-- Name: quorate_announce_each(text, jsonb); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_announce_each(what text, moved jsonb) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_announce_each(what text, moved jsonb); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_announce_each(what text, moved jsonb) IS 'Announces each repository, or the whole virtual storage if there are more than 64.';


--
-- Name: quorate_announce_keys(text, text[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_announce_keys(what text, keys text[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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


--
-- Name: FUNCTION quorate_announce_keys(what text, keys text[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_announce_keys(what text, keys text[]) IS 'Adds changes to the feed and notifies listeners.';


--
-- Name: quorate_announce_unfit(bigint[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_announce_unfit(ids bigint[]) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_announce_unfit(ids bigint[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_announce_unfit(ids bigint[]) IS 'Announces repositories whose primary can no longer stay: it is outdated, to be deleted, or not assigned while others are.';


--
-- Name: quorate_assignments_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_assignments_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_assignments_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_assignments_moved() IS 'Trigger: changed assignments.';


--
-- Name: quorate_assignments_replace(bigint, bigint, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_assignments_replace(repository bigint, seen_facts bigint, wanted json) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_assignments_replace(repository bigint, seen_facts bigint, wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_assignments_replace(repository bigint, seen_facts bigint, wanted json) IS 'Replaces the storages that a repository is assigned to.';


--
-- Name: quorate_authoritative_set(bigint, text, bigint, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_authoritative_set(repository bigint, place text, seen_facts bigint, operator text, own bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_authoritative_set(repository bigint, place text, seen_facts bigint, operator text, own bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_authoritative_set(repository bigint, place text, seen_facts bigint, operator text, own bigint) IS 'An operator''s choice: this replica has the current data, and is the primary.';


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: repositories; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.repositories (
    virtual_storage text NOT NULL,
    relative_path text NOT NULL,
    generation bigint,
    "primary" text,
    repository_id bigint NOT NULL,
    replica_path text,
    primary_epoch bigint,
    facts_version bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='70');


--
-- Name: quorate_copy_raises(public.repositories, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_copy_raises(held public.repositories, place text, copied bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    RETURN coalesce(
        (SELECT generation < copied FROM storage_repositories WHERE repository_id = held.repository_id AND storage = place),
        copied >= held.generation, true);
END $$;


--
-- Name: FUNCTION quorate_copy_raises(held public.repositories, place text, copied bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_copy_raises(held public.repositories, place text, copied bigint) IS 'Whether a copy raises the generation of its replica. A learner gets no row until a copy has all writes.';


--
-- Name: quorate_copy_record(bigint, bigint, text, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_copy_record(repository bigint, own_epoch bigint, own_primary text, place text, copied bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held repositories%ROWTYPE;
    answer json;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    answer := quorate_fence(held, own_epoch, own_primary);
    IF answer IS NOT NULL THEN
        RETURN answer;
    ELSIF NOT quorate_copy_raises(held, place, copied) THEN
        RETURN json_build_object('outcome', 'done');
    END IF;
    RETURN quorate_generation_set(repository, own_epoch, own_primary, place, copied);
END $$;


--
-- Name: FUNCTION quorate_copy_record(repository bigint, own_epoch bigint, own_primary text, place text, copied bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_copy_record(repository bigint, own_epoch bigint, own_primary text, place text, copied bigint) IS 'Raises the generation of one replica after a copy. Never lowers it.';


--
-- Name: quorate_deletion_add(public.repositories, text, bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_deletion_add(held public.repositories, place text, last_epoch bigint, delay_ms bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    INSERT INTO deletions AS d (repository_id, virtual_storage, storage, relative_path, replica_path, erases, epoch, due_at)
    VALUES (held.repository_id, held.virtual_storage, place, held.relative_path, held.replica_path, last_epoch IS NOT NULL,
            coalesce(last_epoch, held.primary_epoch), clock_timestamp() + delay_ms * interval '1 millisecond')
    ON CONFLICT (repository_id, storage) DO UPDATE
        SET relative_path = excluded.relative_path, erases = excluded.erases, epoch = excluded.epoch,
            due_at = excluded.due_at, done_at = NULL, error = NULL;
END $$;


--
-- Name: FUNCTION quorate_deletion_add(held public.repositories, place text, last_epoch bigint, delay_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_deletion_add(held public.repositories, place text, last_epoch bigint, delay_ms bigint) IS 'Has a node delete a replica. With an epoch the whole repository was removed under it.';


--
-- Name: quorate_deletion_cancel(bigint, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_deletion_cancel(repository bigint, place text) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_moves_lock();
    DELETE FROM deletions WHERE repository_id = repository AND storage = place AND NOT erases
    AND epoch < (SELECT primary_epoch FROM repositories WHERE repository_id = repository);
    UPDATE deletions SET done_at = coalesce(done_at, clock_timestamp()) WHERE repository_id = repository AND storage = place AND NOT erases;
    RETURN NOT FOUND;
END $$;


--
-- Name: FUNCTION quorate_deletion_cancel(repository bigint, place text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_deletion_cancel(repository bigint, place text) IS 'Ends a deletion. False: a call under the current epoch may still reach its node.';


--
-- Name: deletions; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.deletions (
    id bigint NOT NULL,
    repository_id bigint NOT NULL,
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    relative_path text NOT NULL,
    replica_path text,
    erases boolean NOT NULL,
    epoch bigint NOT NULL,
    due_at timestamp with time zone NOT NULL,
    done_at timestamp with time zone,
    error text,
    attempts integer DEFAULT 0 NOT NULL
);


--
-- Name: TABLE deletions; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.deletions IS 'Data that nodes are to delete. A finished row stays for a day, to fence late calls.';


--
-- Name: quorate_deletion_row(public.deletions, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_deletion_row(one public.deletions, recorded text) RETURNS json
    LANGUAGE sql
    AS $$
    SELECT json_build_array(one.id, one.repository_id, one.virtual_storage, one.storage, one.relative_path, one.replica_path,
                            one.erases, one.epoch, recorded, one.error);
$$;


--
-- Name: FUNCTION quorate_deletion_row(one public.deletions, recorded text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_deletion_row(one public.deletions, recorded text) IS 'A deletion as JSON, with the primary of its repository.';


--
-- Name: quorate_deletions_end(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_deletions_end(results json) RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_moves_lock();
    UPDATE deletions SET error = r ->> 2, done_at = CASE WHEN r ->> 2 IS NULL THEN clock_timestamp() END,
        due_at = clock_timestamp() + interval '5 seconds' * (1 << least(attempts, 4)), attempts = attempts + 1
    FROM json_array_elements(results) AS r WHERE id = (r ->> 0)::bigint AND epoch = (r ->> 1)::bigint AND done_at IS NULL;
    DELETE FROM deletions WHERE id = ANY (ARRAY(
        SELECT id FROM deletions WHERE done_at < statement_timestamp() - interval '1 day' LIMIT 1000));
    RETURN json_build_object('outcome', 'done');
END $$;


--
-- Name: FUNCTION quorate_deletions_end(results json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_deletions_end(results json) IS 'Records which deletions have ended, and the errors of the others.';


--
-- Name: quorate_deletions_take(json, bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_deletions_take(nodes json, size bigint, lease_ms bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_deletions_take(nodes json, size bigint, lease_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_deletions_take(nodes json, size bigint, lease_ms bigint) IS 'Permits the due deletions on these healthy nodes whose repository has an up-to-date majority on them, or was removed.';


--
-- Name: quorate_elected(text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_elected(about text) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    told text;
BEGIN
    INSERT INTO changes (kind, key, notified_after_commit) VALUES ('elected', about, true)
    RETURNING (key::jsonb || jsonb_build_object('change', id))::text INTO told;
    RETURN told;
END $$;


--
-- Name: FUNCTION quorate_elected(about text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_elected(about text) IS 'Adds an elected primary to the feed. Returns the notification, which the supervisor sends after the commit.';


--
-- Name: quorate_end_marks(bigint, text, public.replication_job_state); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_end_marks(repository bigint, target text, ended public.replication_job_state) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    UPDATE replication_queue SET state = ended, updated_at = timezone('UTC', clock_timestamp())
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
      AND (job ->> 'repository_id')::bigint = repository
      AND (target IS NULL OR job ->> 'target_node_storage' = target);
END $$;


--
-- Name: FUNCTION quorate_end_marks(repository bigint, target text, ended public.replication_job_state); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_end_marks(repository bigint, target text, ended public.replication_job_state) IS 'Ends the deletion marks of one replica, or of all if there is no storage.';


--
-- Name: quorate_epoch_logs_record(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_epoch_logs_record(wanted json) RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_epoch_logs_record(wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_epoch_logs_record(wanted json) IS 'Replaces each record of an epoch log that is still the one seen. Returns the records.';


--
-- Name: quorate_epochs_given(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_epochs_given() RETURNS json
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM quorate_era_holds();
    RETURN (SELECT json_build_object('era', coalesce((SELECT max(era) FROM eras), 1),
                                     'number', CASE WHEN is_called THEN last_value ELSE 0 END) FROM primary_epochs);
END $$;


--
-- Name: FUNCTION quorate_epochs_given(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_epochs_given() IS 'The highest era and epoch number that this database has given.';


--
-- Name: quorate_era_compared(bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_era_compared(seen bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    UPDATE eras SET compared = true WHERE era = seen AND NOT compared;
    RETURN FOUND;
END $$;


--
-- Name: FUNCTION quorate_era_compared(seen bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_era_compared(seen bigint) IS 'Ends the wait of an era.';


--
-- Name: quorate_era_holds(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_era_holds() RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    here record;
    latest eras%ROWTYPE;
BEGIN
    SELECT * INTO here FROM quorate_server();
    SELECT * INTO latest FROM eras ORDER BY era DESC LIMIT 1;
    IF latest.system_identifier = here.server_id AND latest.timeline = here.line THEN
        RETURN latest.compared OR latest.since < clock_timestamp() - interval '10 seconds';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtextextended(quorate_scoped('era'), 0));
    -- Minutes since the start of 2026, so that two restores of one backup get different eras.
    INSERT INTO eras (era, system_identifier, timeline, reason, compared)
    SELECT greatest(coalesce(max(era), 0) + 1,
                    floor(extract(epoch FROM clock_timestamp() - timestamptz '2026-01-01 00:00:00+00') / 60)::bigint),
           here.server_id, here.line, 'another server or timeline', NOT EXISTS (SELECT FROM epoch_logs)
    FROM eras
    HAVING NOT EXISTS (SELECT FROM eras e WHERE e.era = (SELECT max(era) FROM eras)
                       AND e.system_identifier = here.server_id AND e.timeline = here.line);
    IF FOUND THEN
        -- Every supervisor reads changed settings at once, and then compares.
        UPDATE settings SET revision = revision + 1;
        PERFORM quorate_announce('votes', '');
    END IF;
    RETURN false;
END $$;


--
-- Name: FUNCTION quorate_era_holds(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_era_holds() IS 'Whether the recorded era is that of this server. If not, begins another one; the caller must then change nothing else.';


--
-- Name: quorate_era_raise(bigint, bigint, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_era_raise(seen bigint, reported bigint, why text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended(quorate_scoped('era'), 0));
    IF (SELECT coalesce(max(era), 1) FROM eras) = seen THEN
        INSERT INTO eras (era, system_identifier, timeline, reason)
        SELECT greatest(seen + 1, (coalesce(reported, 0) >> 37) + 1,
                        floor(extract(epoch FROM clock_timestamp() - timestamptz '2026-01-01 00:00:00+00') / 60)::bigint),
               server_id, line, why
        FROM quorate_server();
        PERFORM quorate_announce('primaries', '{}');
    END IF;
    RETURN (SELECT coalesce(max(era), 1) FROM eras);
END $$;


--
-- Name: FUNCTION quorate_era_raise(seen bigint, reported bigint, why text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_era_raise(seen bigint, reported bigint, why text) IS 'An operator''s repair: begins an era unless one began since the caller looked. Returns the current one.';


--
-- Name: quorate_event_add(text, text, text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_event_add(what text, about text, new_state text, more text) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended(quorate_scoped('events'), 0));
    IF what = 'node' AND new_state = coalesce((
        SELECT state FROM cluster_events WHERE kind = what AND subject = about ORDER BY id DESC LIMIT 1), 'healthy') THEN
        RETURN false;
    END IF;
    INSERT INTO cluster_events (kind, subject, state, details) VALUES (what, about, new_state, more);
    RETURN true;
END $$;


--
-- Name: FUNCTION quorate_event_add(what text, about text, new_state text, more text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_event_add(what text, about text, new_state text, more text) IS 'Records an event, unless it is a verdict that is recorded already.';


--
-- Name: quorate_fence(public.repositories, bigint, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_fence(held public.repositories, own_epoch bigint, own_primary text) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_fence(held public.repositories, own_epoch bigint, own_primary text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_fence(held public.repositories, own_epoch bigint, own_primary text) IS 'NULL if the caller holds the current epoch, else the refusal. The caller has locked the repository, so this holds until the commit.';


--
-- Name: quorate_forgotten_record(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_forgotten_record(wanted json) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    one record;
    held repositories%ROWTYPE;
    changed bigint := 0;
    has_write boolean;
    has_election boolean;
BEGIN
    -- In order of id, as every writer locks repositories.
    FOR one IN SELECT * FROM json_to_recordset(wanted)
               AS w (id bigint, generation bigint, storages json, writes json, epoch bigint, "primary" text) ORDER BY id LOOP
        SELECT * INTO held FROM repositories WHERE repository_id = one.id FOR NO KEY UPDATE;
        CONTINUE WHEN NOT FOUND;
        has_write := coalesce(one.generation >= coalesce(held.generation, -1), false);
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


--
-- Name: FUNCTION quorate_forgotten_record(wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_forgotten_record(wanted json) IS 'Records writes and elections that nodes know and the database has forgotten. Returns the number of changed repositories.';


--
-- Name: quorate_functions_version(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_functions_version() RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$SELECT 16::bigint$$;


--
-- Name: FUNCTION quorate_functions_version(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_functions_version() IS 'Number of the text of all functions and triggers.';


--
-- Name: quorate_generation_increment(bigint, bigint, text, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_generation_increment(repository bigint, own_epoch bigint, own_primary text, acknowledged json) RETURNS json
    LANGUAGE sql
    AS $$
    SELECT quorate_write_record(repository, own_epoch, own_primary, acknowledged, NULL, NULL, NULL);
$$;


--
-- Name: FUNCTION quorate_generation_increment(repository bigint, own_epoch bigint, own_primary text, acknowledged json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_generation_increment(repository bigint, own_epoch bigint, own_primary text, acknowledged json) IS 'Acknowledges a write, however many replicas applied it.';


--
-- Name: quorate_generation_set(bigint, bigint, text, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_generation_set(repository bigint, own_epoch bigint, own_primary text, place text, wanted bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held repositories%ROWTYPE;
    answer json;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    answer := quorate_fence(held, own_epoch, own_primary);
    IF answer IS NOT NULL THEN
        RETURN answer;
    END IF;
    INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
    VALUES (held.virtual_storage, held.relative_path, place, wanted, repository)
    ON CONFLICT (repository_id, storage) DO UPDATE
        SET generation = excluded.generation, relative_path = excluded.relative_path;
    UPDATE repositories SET generation = wanted WHERE repository_id = repository AND coalesce(generation, -1) < wanted;
    RETURN json_build_object('outcome', 'done');
END $$;


--
-- Name: FUNCTION quorate_generation_set(repository bigint, own_epoch bigint, own_primary text, place text, wanted bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_generation_set(repository bigint, own_epoch bigint, own_primary text, place text, wanted bigint) IS 'Sets the generation of one replica.';


--
-- Name: quorate_guard_repository(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_guard_repository() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    IF TG_OP = 'INSERT' THEN
        IF NEW."primary" IS NOT NULL AND NEW.primary_epoch IS NULL THEN
            NEW.primary_epoch := quorate_next_epoch();
        END IF;
        -- The time, so that a repository that is created again under its old id never gets a version that it had before.
        IF NEW.facts_version = 0 THEN
            NEW.facts_version := quorate_micros(clock_timestamp());
        END IF;
        RETURN NEW;
    END IF;
    IF NEW."primary" IS DISTINCT FROM OLD."primary" AND NEW.primary_epoch IS NOT DISTINCT FROM OLD.primary_epoch THEN
        NEW.primary_epoch := quorate_next_epoch();
    END IF;
    IF NEW.generation IS DISTINCT FROM OLD.generation AND NEW.facts_version = OLD.facts_version THEN
        NEW.facts_version := OLD.facts_version + 1;
    END IF;
    RETURN NEW;
END $$;


--
-- Name: FUNCTION quorate_guard_repository(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_guard_repository() IS 'Trigger: gives an epoch to a primary that was changed without one, as by a Praefect, and raises the facts version for a new generation.';


--
-- Name: quorate_guard_shard(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_guard_shard() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF TG_OP = 'INSERT' THEN
        NEW.epoch := coalesce(NEW.epoch, quorate_next_epoch());
    ELSIF (NEW.node_name, NEW.demoted) IS DISTINCT FROM (OLD.node_name, OLD.demoted)
          AND NEW.epoch IS NOT DISTINCT FROM OLD.epoch THEN
        NEW.epoch := quorate_next_epoch();
    END IF;
    RETURN NEW;
END $$;


--
-- Name: FUNCTION quorate_guard_shard(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_guard_shard() IS 'Trigger: gives an epoch to a primary that was changed without one, as by a Praefect.';


--
-- Name: quorate_is_within(timestamp with time zone, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_is_within(stamp timestamp with time zone, limit_ms bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    age interval := clock_timestamp() - stamp;
BEGIN
    RETURN coalesce(age < limit_ms * interval '1 millisecond' AND age >= interval '-1 second', false);
END $$;


--
-- Name: FUNCTION quorate_is_within(stamp timestamp with time zone, limit_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_is_within(stamp timestamp with time zone, limit_ms bigint) IS 'Whether a time stamp is younger than this, and at most a second in the future.';


--
-- Name: quorate_job_add(public.repositories, text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_job_add(held public.repositories, place text, sender text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_job_add(held public.repositories, place text, sender text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_job_add(held public.repositories, place text, sender text) IS 'Adds an `update` job.';


--
-- Name: quorate_job_end(bigint, public.repositories, text, public.replication_job_state); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_job_end(taken bigint, held public.repositories, place text, ended public.replication_job_state) RETURNS void
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_job_end(taken bigint, held public.repositories, place text, ended public.replication_job_state); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_job_end(taken bigint, held public.repositories, place text, ended public.replication_job_state) IS 'Returns a job as `ready` or `failed`, or ends it and all others that wait for the same data (`completed`).';


--
-- Name: quorate_job_key(public.repositories, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_job_key(held public.repositories, place text) RETURNS text
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT held.virtual_storage || '|' || place || '|' || held.relative_path
$$;


--
-- Name: FUNCTION quorate_job_key(held public.repositories, place text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_job_key(held public.repositories, place text) IS 'The name of the lock of a replica in Praefect''s queue.';


--
-- Name: quorate_job_take(public.repositories, text, text, timestamp with time zone); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_job_take(held public.repositories, place text, sender text, ends timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_job_take(held public.repositories, place text, sender text, ends timestamp with time zone); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_job_take(held public.repositories, place text, sender text, ends timestamp with time zone) IS 'Takes the job of a replica, or adds one. NULL: a Praefect works on it.';


--
-- Name: quorate_jobs(public.repositories, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_jobs(held public.repositories, place text) RETURNS SETOF bigint
    LANGUAGE plpgsql
    AS $$ BEGIN
    RETURN QUERY SELECT id FROM replication_queue
    WHERE state NOT IN ('completed', 'cancelled', 'dead') AND state <> 'in_progress'
      AND job ->> 'virtual_storage' = held.virtual_storage AND job ->> 'relative_path' = held.relative_path
      AND job ->> 'target_node_storage' = place AND job ->> 'change' = 'update'
    ORDER BY id FOR UPDATE SKIP LOCKED;
END $$;


--
-- Name: FUNCTION quorate_jobs(held public.repositories, place text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_jobs(held public.repositories, place text) IS 'The waiting `update` jobs of a replica.';


--
-- Name: quorate_keep_channels(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_keep_channels() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    NEW.praefect_notifications := NEW.praefect_notifications OR EXISTS (SELECT FROM schema_migrations);
    RETURN NEW;
END $$;


--
-- Name: FUNCTION quorate_keep_channels(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_keep_channels() IS 'Trigger: the first start in a database of a Praefect turns on notifications for it.';


--
-- Name: quorate_key(text, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_key(storage_of text, path text, id bigint) RETURNS text
    LANGUAGE plpgsql IMMUTABLE
    AS $$
DECLARE
    whole text := json_build_object('virtual_storage', storage_of, 'relative_path', path, 'repository', id);
BEGIN
    RETURN CASE WHEN octet_length(whole) <= 7000 THEN whole ELSE json_build_object('virtual_storage', storage_of)::text END;
END $$;


--
-- Name: FUNCTION quorate_key(storage_of text, path text, id bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_key(storage_of text, path text, id bigint) IS 'The key of a repository in the change feed. A path that is too long for a notification is left out: listeners then read the whole virtual storage again.';


--
-- Name: quorate_lock_repository(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_lock_repository() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM FROM repositories WHERE repository_id = NEW.repository_id FOR NO KEY UPDATE;
    RETURN NEW;
END $$;


--
-- Name: FUNCTION quorate_lock_repository(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_lock_repository() IS 'Trigger: locks the repository before a new replica, to keep the lock order in the replication of a Praefect.';


--
-- Name: quorate_marked(bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_marked(repository bigint) RETURNS text[]
    LANGUAGE plpgsql
    AS $$ BEGIN
    RETURN ARRAY(SELECT storage FROM quorate_marks(repository));
END $$;


--
-- Name: FUNCTION quorate_marked(repository bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_marked(repository bigint) IS 'The storages whose replica of this repository is marked for deletion.';


--
-- Name: quorate_marks(bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_marks(repository bigint) RETURNS TABLE(storage text)
    LANGUAGE sql STABLE
    AS $$
    SELECT job ->> 'target_node_storage' FROM replication_queue
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
      AND (job ->> 'repository_id')::bigint = repository AND job ->> 'target_node_storage' IS NOT NULL
$$;


--
-- Name: FUNCTION quorate_marks(repository bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_marks(repository bigint) IS '`quorate_marked` as rows, which the planner inlines.';


--
-- Name: quorate_marks_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_marks_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_marks_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_marks_moved() IS 'Trigger: replicas marked for deletion, in Praefect''s queue.';


--
-- Name: quorate_may_commit(bigint, bigint, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_may_commit(seen_era bigint, seen_at bigint, proposer text, own bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    rules settings%ROWTYPE;
    facts_age bigint := quorate_micros(clock_timestamp()) - seen_at;
BEGIN
    SELECT * INTO rules FROM settings;
    RETURN seen_era = (SELECT max(era) FROM eras)
       AND facts_age >= 0 AND facts_age < rules.decision_ttl_ms * 1000
       AND (rules.policy = 'half' OR EXISTS (
            SELECT FROM supervisors WHERE name = proposer AND incarnation = own AND recused_since IS NULL
              AND quorate_is_within(heartbeat_at, rules.voter_ttl_ms)));
END $$;


--
-- Name: FUNCTION quorate_may_commit(seen_era bigint, seen_at bigint, proposer text, own bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_may_commit(seen_era bigint, seen_at bigint, proposer text, own bigint) IS 'Whether a decision may be committed: the era is unchanged, the facts are young, and the proposer is registered, live and not recused.';


--
-- Name: quorate_may_elect(text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_may_elect(reason text) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    RETURN reason IN ('none_recorded', 'unassigned', 'never_primary', 'draining', 'switchover', 'balance')
        OR NOT EXISTS (SELECT FROM pauses WHERE until > clock_timestamp());
END $$;


--
-- Name: FUNCTION quorate_may_elect(reason text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_may_elect(reason text) IS 'Whether a primary may be changed for this reason: during a pause only planned changes and first elections may be made.';


--
-- Name: quorate_micros(interval); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_micros(span interval) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (extract(epoch FROM span) * 1000000)::bigint
$$;


--
-- Name: FUNCTION quorate_micros(span interval); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_micros(span interval) IS 'Microseconds of an interval.';


--
-- Name: quorate_micros(timestamp with time zone); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_micros(moment timestamp with time zone) RETURNS bigint
    LANGUAGE sql STABLE
    AS $$
    SELECT (extract(epoch FROM moment) * 1000000)::bigint
$$;


--
-- Name: FUNCTION quorate_micros(moment timestamp with time zone); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_micros(moment timestamp with time zone) IS 'Microseconds since 1970.';


--
-- Name: quorate_moves_add(text, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_add(storage_of text, wanted json) RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_moves_lock();
    DELETE FROM moves m USING json_array_elements(wanted) AS w
    WHERE m.repository_id = (w ->> 0)::bigint AND m.reason = w ->> 3 AND m.stage = 'waiting';
    INSERT INTO moves (repository_id, virtual_storage, source, target, reason, rank, bytes, copies)
    SELECT (w ->> 0)::bigint, storage_of, w ->> 1, w ->> 2, w ->> 3, (w ->> 4)::integer, (w ->> 5)::bigint, (w ->> 6)::integer
    FROM json_array_elements(wanted) WITH ORDINALITY AS listed (w, position) ORDER BY position;
    RETURN json_build_object('outcome', 'done');
END $$;


--
-- Name: FUNCTION quorate_moves_add(storage_of text, wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_add(storage_of text, wanted json) IS 'Adds moves, instead of the waiting ones with the same repository and reason.';


--
-- Name: quorate_moves_advance(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_advance(steps json) RETURNS json
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET jit TO 'off'
    AS $$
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


--
-- Name: FUNCTION quorate_moves_advance(steps json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_advance(steps json) IS 'Makes steps of moves, one for each repository at most. `copies` in the result counts those that were allowed.';


--
-- Name: moves; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.moves (
    id bigint NOT NULL,
    repository_id bigint NOT NULL,
    virtual_storage text NOT NULL,
    source text,
    target text,
    reason text NOT NULL,
    rank integer NOT NULL,
    bytes bigint NOT NULL,
    copies integer NOT NULL,
    stage text DEFAULT 'waiting'::text NOT NULL,
    cancelled boolean DEFAULT false NOT NULL,
    since timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);


--
-- Name: TABLE moves; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.moves IS 'Moves of replicas that wait or run.';


--
-- Name: quorate_moves_allowed(public.moves[], text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_allowed(wanted public.moves[], change text) RETURNS public.moves[]
    LANGUAGE plpgsql
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_moves_allowed(wanted public.moves[], change text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_allowed(wanted public.moves[], change text) IS 'The moves whose locked repositories allow this kind of step.';


--
-- Name: quorate_moves_cancel(json, text, text, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_cancel(reasons json, storage_of text, place text, also_started boolean) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_moves_cancel(reasons json, storage_of text, place text, also_started boolean); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_cancel(reasons json, storage_of text, place text, also_started boolean) IS 'Deletes waiting moves, and has started ones rolled back.';


--
-- Name: quorate_moves_forget(public.moves[], json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_forget(chosen public.moves[], delays json) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    DELETE FROM storage_repositories s USING unnest(chosen) m WHERE s.repository_id = m.repository_id AND s.storage = m.source;
    PERFORM quorate_end_marks(repository_id, source, 'completed') FROM unnest(chosen) m
    WHERE EXISTS (SELECT FROM quorate_marks(m.repository_id) WHERE storage = m.source OFFSET 0);
    PERFORM quorate_deletion_add(r, m.source, NULL, (delays ->> m.id::text)::bigint)
    FROM unnest(chosen) m JOIN repositories r USING (repository_id);
    DELETE FROM moves WHERE id = ANY (ARRAY(SELECT id FROM unnest(chosen)));
END $$;


--
-- Name: FUNCTION quorate_moves_forget(chosen public.moves[], delays json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_forget(chosen public.moves[], delays json) IS 'Replaces the records of the sources by deletions, each with the delay of its move.';


--
-- Name: quorate_moves_lock(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_lock() RETURNS void
    LANGUAGE sql
    AS $$
    SELECT pg_advisory_xact_lock(hashtextextended(quorate_scoped('moves'), 0));
$$;


--
-- Name: FUNCTION quorate_moves_lock(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_lock() IS 'Comes before every other lock of a transaction that changes moves or takes deletions.';


--
-- Name: quorate_moves_next(json, bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_next(targets json, started bigint, waiting bigint) RETURNS json
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_moves_next(targets json, started bigint, waiting bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_next(targets json, started bigint, waiting bigint) IS 'The started moves, and the waiting ones that are next, each with its repository.';


--
-- Name: quorate_moves_start(public.moves[], json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_start(chosen public.moves[], hosts json) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_moves_start(chosen public.moves[], hosts json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_start(chosen public.moves[], hosts json) IS 'Assigns the targets. A repository without assignments first gets the `hosts` of its move.';


--
-- Name: quorate_moves_unassign(public.moves[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_moves_unassign(chosen public.moves[]) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    UPDATE storage_repositories s SET generation = s.generation + 1 FROM unnest(chosen) m JOIN repositories r USING (repository_id)
    WHERE s.repository_id = m.repository_id AND s.generation = r.generation AND s.storage <> m.source;
    UPDATE repositories SET generation = generation + 1 WHERE repository_id = ANY (ARRAY(SELECT repository_id FROM unnest(chosen)));
    DELETE FROM repository_assignments a USING unnest(chosen) m WHERE a.repository_id = m.repository_id AND a.storage = m.source;
    DELETE FROM replications q USING unnest(chosen) m WHERE q.repository_id = m.repository_id AND q.target = m.source;
    UPDATE moves SET stage = 'unassigned', since = clock_timestamp() WHERE id = ANY (ARRAY(SELECT id FROM unnest(chosen)));
END $$;


--
-- Name: FUNCTION quorate_moves_unassign(chosen public.moves[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_moves_unassign(chosen public.moves[]) IS 'Ends the assignments of the sources, and makes their replicas outdated.';


--
-- Name: quorate_next_epoch(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_next_epoch() RETURNS bigint
    LANGUAGE plpgsql
    AS $$ BEGIN
    RETURN (coalesce((SELECT max(era) FROM eras), 1) << 37) | nextval('primary_epochs');
END $$;


--
-- Name: FUNCTION quorate_next_epoch(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_next_epoch() IS 'The next epoch: the era in the upper 26 bits, a number from the sequence in the lower 37.';


--
-- Name: quorate_nodes_watch(text, bigint, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_nodes_watch(own_name text, own bigint, nodes json) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    gone boolean;
BEGIN
    PERFORM 1 FROM supervisors WHERE name = own_name AND incarnation = own FOR SHARE;
    IF NOT FOUND THEN
        RETURN json_build_object('mine', false);
    END IF;
    DELETE FROM node_status ns WHERE ns.praefect_name = own_name AND NOT EXISTS (
        SELECT FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text)
        WHERE n.virtual_storage = ns.shard_name AND n.storage = ns.node_name);
    gone := FOUND;
    INSERT INTO node_status (praefect_name, shard_name, node_name, verdict, incarnation)
    SELECT DISTINCT own_name, n.virtual_storage, n.storage, 'none', own
    FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text)
    ORDER BY 2, 3
    ON CONFLICT DO NOTHING;
    IF gone OR FOUND THEN
        PERFORM quorate_announce('votes', own_name);
    END IF;
    RETURN json_build_object('mine', true);
END $$;


--
-- Name: FUNCTION quorate_nodes_watch(own_name text, own bigint, nodes json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_nodes_watch(own_name text, own bigint, nodes json) IS 'Creates and deletes votes of a supervisor so that they match the nodes that it probes.';


--
-- Name: quorate_notify_later(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_notify_later(answer json) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    collected text := current_setting('quorate.notifications');
BEGIN
    PERFORM set_config('quorate.notifications', '', true);
    RETURN CASE WHEN collected = '[]' THEN answer
        ELSE (answer::jsonb || jsonb_build_object('notifications', collected::jsonb))::json END;
END $$;


--
-- Name: FUNCTION quorate_notify_later(answer json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_notify_later(answer json) IS 'Adds the collected notifications, as pairs of channel and payload, to the result of a write.';


--
-- Name: quorate_pause_changed(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_pause_changed() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    IF TG_OP = 'DELETE' THEN
        PERFORM quorate_event_add('pause', '', 'ended', '{}');
    ELSE
        PERFORM quorate_event_add('pause', '', 'paused', json_build_object(
            'until', quorate_micros(NEW.until) / 1000, 'actor', NEW.actor, 'reason', NEW.reason)::text);
    END IF;
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_pause_changed(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_pause_changed() IS 'Trigger: a pause of automatic failover has begun, changed or ended.';


--
-- Name: quorate_placement_change(json, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_placement_change(node json, changed json) RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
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


--
-- Name: FUNCTION quorate_placement_change(node json, changed json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_placement_change(node json, changed json) IS 'Stores a node, or settings of placement.';


--
-- Name: quorate_primaries_cas(jsonb); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_primaries_cas(proposals jsonb) RETURNS json
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    ids bigint[] := ARRAY(SELECT (p ->> 'repository')::bigint FROM jsonb_array_elements(proposals) AS p);
    refusal text := 'era_changed';
    storages text[];
    epochs bigint[];
    told text[];
BEGIN
    IF NOT quorate_try_lock(ids) THEN
        RETURN json_build_object('results', '[]'::json);
    END IF;
    IF quorate_era_holds() THEN
        refusal := 'lost';
        PERFORM quorate_raise_pending(ids);
        WITH valid AS (
            SELECT DISTINCT ON (repository) p.*, held.virtual_storage, held.relative_path, held."primary"
            FROM jsonb_to_recordset(proposals) AS p (
                proposed text, repository bigint, seen_epoch bigint, seen_era bigint, seen_facts bigint, seen_at bigint,
                elected text, proposer text, own bigint, reason text, votes_and_candidates text),
            LATERAL (SELECT * FROM repositories WHERE repository_id = repository OFFSET 0) AS held
            WHERE held.facts_version = seen_facts AND held.primary_epoch IS NOT DISTINCT FROM seen_epoch
              AND NOT EXISTS (SELECT FROM primary_changes WHERE decision = proposed AND repository_id = repository OFFSET 0)
              AND quorate_may_commit(seen_era, seen_at, proposer, own) AND quorate_may_elect(reason)
        ), won AS (
            SELECT *, (seen_era << 37) | nextval('primary_epochs') AS given FROM valid
        ), decided AS (
            INSERT INTO decisions (id, supervisor, incarnation, kind, why, evidence)
            SELECT proposed, proposer, own, CASE WHEN elected IS NULL THEN 'demote' ELSE 'elect' END, reason, votes_and_candidates
            FROM won ON CONFLICT (id) DO NOTHING
        ), history AS (
            INSERT INTO primary_changes (epoch, repository_id, previous, current, decision)
            SELECT given, repository, "primary", elected, proposed FROM won
        )
        SELECT array_agg(repository), array_agg(elected), array_agg(given),
               array_agg(quorate_elected(quorate_key(virtual_storage, relative_path, repository)))
        INTO ids, storages, epochs, told FROM won;
        PERFORM set_config('quorate.quiet', 'on', true);
        UPDATE repositories
        SET "primary" = storages[array_position(ids, repository_id)], primary_epoch = epochs[array_position(ids, repository_id)]
        WHERE repository_id = ANY (ids);
        PERFORM set_config('quorate.quiet', 'off', true);
    END IF;
    -- Read from the history, so that a retry after a lost response finds its own decision.
    RETURN json_build_object('tell', coalesce(told, '{}'), 'results', ARRAY(
        SELECT coalesce((SELECT json_build_object('outcome', 'won', 'epoch', epoch) FROM primary_changes
                         WHERE decision = p ->> 'proposed' AND repository_id = (p ->> 'repository')::bigint LIMIT 1),
                        json_build_object('outcome', refusal))
        FROM jsonb_array_elements(proposals) WITH ORDINALITY AS listed (p, position) ORDER BY position));
END $$;


--
-- Name: FUNCTION quorate_primaries_cas(proposals jsonb); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_primaries_cas(proposals jsonb) IS 'Elects or demotes the primary of each repository whose facts are unchanged. Returns no results if a repository stays locked.';


--
-- Name: quorate_primaries_ended(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_primaries_ended() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    INSERT INTO primary_changes (epoch, repository_id, previous, current)
    SELECT quorate_next_epoch(), repository_id, "primary", NULL FROM old_rows;
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_primaries_ended(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_primaries_ended() IS 'Trigger: ends the primary of a deleted repository, for readers of the history.';


--
-- Name: quorate_primaries_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_primaries_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
DECLARE
    moved jsonb;
BEGIN
    IF current_setting('quorate.quiet', true) = 'on' THEN RETURN NULL; END IF;
    IF TG_OP = 'INSERT' THEN
        INSERT INTO primary_changes (epoch, repository_id, previous, current)
        SELECT primary_epoch, repository_id, NULL, "primary" FROM new_rows WHERE primary_epoch IS NOT NULL
        ON CONFLICT (epoch) DO NOTHING;
        moved := (SELECT jsonb_agg(jsonb_build_array(virtual_storage, relative_path, repository_id))
                  FROM new_rows WHERE "primary" IS NOT NULL);
        PERFORM quorate_repositories_changed(ARRAY(SELECT repository_id FROM new_rows));
    ELSE
        moved := (SELECT jsonb_agg(jsonb_build_array(virtual_storage, relative_path, repository_id)) FROM old_rows);
        PERFORM quorate_repositories_changed(ARRAY(SELECT repository_id FROM old_rows));
    END IF;
    PERFORM quorate_announce_each('primaries', moved);
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_primaries_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_primaries_moved() IS 'Trigger: new and deleted repositories.';


--
-- Name: quorate_primary_cas(text, bigint, bigint, bigint, bigint, bigint, text, text, bigint, text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_primary_cas(proposed text, repository bigint, seen_epoch bigint, seen_era bigint, seen_facts bigint, seen_at bigint, elected text, proposer text, own bigint, reason text, votes_and_candidates text) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    done jsonb;
BEGIN
    PERFORM FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    done := quorate_primaries_cas(jsonb_build_array(jsonb_build_object(
        'proposed', proposed, 'repository', repository, 'seen_epoch', seen_epoch, 'seen_era', seen_era, 'seen_facts', seen_facts,
        'seen_at', seen_at, 'elected', elected, 'proposer', proposer, 'own', own, 'reason', reason,
        'votes_and_candidates', votes_and_candidates)));
    RETURN coalesce(done -> 'results' -> 0, '{"outcome": "lost"}') || (done - 'results');
END $$;


--
-- Name: FUNCTION quorate_primary_cas(proposed text, repository bigint, seen_epoch bigint, seen_era bigint, seen_facts bigint, seen_at bigint, elected text, proposer text, own bigint, reason text, votes_and_candidates text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_primary_cas(proposed text, repository bigint, seen_epoch bigint, seen_era bigint, seen_facts bigint, seen_at bigint, elected text, proposer text, own bigint, reason text, votes_and_candidates text) IS '`quorate_primaries_cas` for one repository, whose lock it waits for.';


--
-- Name: quorate_prune(text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_prune(keep text) RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
    moment timestamptz := clock_timestamp();
BEGIN
    DELETE FROM changes WHERE id = ANY (ARRAY(
        SELECT id FROM changes WHERE at < moment - interval '1 hour'
        ORDER BY at LIMIT 10000 FOR UPDATE SKIP LOCKED));
    DELETE FROM repository_changes WHERE id = ANY (ARRAY(
        SELECT id FROM repository_changes WHERE at < moment - interval '1 hour'
        ORDER BY at LIMIT 10000 FOR UPDATE SKIP LOCKED));
    DELETE FROM cluster_events WHERE id = ANY (ARRAY(
        SELECT id FROM cluster_events WHERE at < moment - interval '30 days'
        ORDER BY at LIMIT 1000 FOR UPDATE SKIP LOCKED));
    DELETE FROM primary_changes WHERE epoch = ANY (ARRAY(
        SELECT epoch FROM primary_changes WHERE at < moment - interval '30 days'
        ORDER BY at LIMIT 1000 FOR UPDATE SKIP LOCKED));
    DELETE FROM decisions WHERE id = ANY (ARRAY(
        SELECT id FROM decisions d WHERE at < moment - interval '30 days'
          AND NOT EXISTS (SELECT FROM primary_changes c WHERE c.decision = d.id OFFSET 0)
        ORDER BY at LIMIT 1000 FOR UPDATE SKIP LOCKED));
    DELETE FROM supervisors WHERE name IN (
        SELECT name FROM supervisors WHERE heartbeat_at < moment - interval '1 day' AND name <> keep
        ORDER BY name LIMIT 100 FOR UPDATE SKIP LOCKED);
    -- Votes of writers that are not registered, such as Praefects, expire by their time stamps, which a live Praefect renews every
    -- second. After a day without a finite one they count nowhere.
    DELETE FROM node_status WHERE id IN (
        SELECT id FROM node_status ns
        WHERE ns.praefect_name <> keep
          AND NOT EXISTS (SELECT FROM supervisors s WHERE s.name = ns.praefect_name)
          AND NOT coalesce(isfinite(last_contact_attempt_at)
                           AND last_contact_attempt_at >= moment - interval '1 day', false)
          AND NOT coalesce(isfinite(last_seen_active_at)
                           AND last_seen_active_at >= moment - interval '1 day', false)
        ORDER BY id LIMIT 1000 FOR UPDATE SKIP LOCKED);
END $$;


--
-- Name: FUNCTION quorate_prune(keep text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_prune(keep text) IS 'Deletes old rows of the feed and the history, and supervisors and votes that ended a day ago.';


--
-- Name: quorate_raise_facts(bigint[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_raise_facts(ids bigint[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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


--
-- Name: FUNCTION quorate_raise_facts(ids bigint[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_raise_facts(ids bigint[]) IS 'Raises the facts versions of these repositories, or adds them to `pending_facts` if they are locked.';


--
-- Name: quorate_raise_pending(bigint[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_raise_pending(ids bigint[]) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    IF NOT EXISTS (SELECT FROM pending_facts) THEN
        RETURN false;
    END IF;
    WITH taken AS (DELETE FROM pending_facts WHERE repository_id = ANY (ids) RETURNING repository_id)
    UPDATE repositories SET facts_version = facts_version + 1 WHERE repository_id IN (SELECT repository_id FROM taken);
    RETURN FOUND;
END $$;


--
-- Name: FUNCTION quorate_raise_pending(ids bigint[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_raise_pending(ids bigint[]) IS 'Raises the versions that `pending_facts` lists. Returns whether there were any. The caller has locked the repositories.';


--
-- Name: quorate_refused(text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_refused(why text) RETURNS json
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT json_build_object('outcome', 'refused', 'why', why)
$$;


--
-- Name: FUNCTION quorate_refused(why text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_refused(why text) IS 'The result of a write that was refused.';


--
-- Name: quorate_replica_delete(bigint, bigint, text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replica_delete(repository bigint, own_epoch bigint, own_primary text, place text) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replica_delete(repository bigint, own_epoch bigint, own_primary text, place text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replica_delete(repository bigint, own_epoch bigint, own_primary text, place text) IS 'Deletes a replica.';


--
-- Name: quorate_replica_mark(bigint, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replica_mark(repository bigint, place text) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replica_mark(repository bigint, place text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replica_mark(repository bigint, place text) IS 'Marks a replica for deletion, in Praefect''s queue.';


--
-- Name: quorate_replica_sets(bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replica_sets(repository bigint, latest bigint) RETURNS TABLE(assigned text[], up_to_date text[])
    LANGUAGE sql STABLE
    AS $$
    SELECT ARRAY(SELECT storage::text FROM repository_assignments WHERE repository_id = repository),
        ARRAY(SELECT storage::text FROM storage_repositories WHERE repository_id = repository AND generation = latest
              AND storage <> ALL (ARRAY(SELECT storage FROM quorate_marks(repository))))
    OFFSET 0
$$;


--
-- Name: FUNCTION quorate_replica_sets(repository bigint, latest bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replica_sets(repository bigint, latest bigint) IS 'The assigned storages of a repository, and those that `quorate_up_to_date` returns.';


--
-- Name: quorate_replicas_and_claims_lose(text, text, bigint, boolean, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replicas_and_claims_lose(storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replicas_and_claims_lose(storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replicas_and_claims_lose(storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint) IS 'As `quorate_replicas_lose`, and first ends the transfers to this storage, because their data may be lost, too.';


--
-- Name: quorate_replicas_changed(bigint[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replicas_changed(ids bigint[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replicas_changed(ids bigint[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replicas_changed(ids bigint[]) IS 'Ends `quorate.quiet`, and does the work of the triggers once for these repositories, which the caller has locked.';


--
-- Name: quorate_replicas_lose(text, text, bigint, boolean, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replicas_lose(storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replicas_lose(storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replicas_lose(storage_of text, place text, behind bigint, guarded boolean, seen_log text, seen_highest bigint) IS 'Marks up to a thousand replicas of a storage as lost. With `guarded`, only while this epoch log is on record.';


--
-- Name: quorate_replicas_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replicas_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replicas_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replicas_moved() IS 'Trigger: changed replicas.';


--
-- Name: quorate_replication_end(text, bigint, bigint, bigint, text, bigint, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replication_end(own_name text, own bigint, claim bigint, seen_epoch bigint, seen_primary text, copied bigint, failure text, pause_ms bigint) RETURNS json
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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


--
-- Name: FUNCTION quorate_replication_end(own_name text, own bigint, claim bigint, seen_epoch bigint, seen_primary text, copied bigint, failure text, pause_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replication_end(own_name text, own bigint, claim bigint, seen_epoch bigint, seen_primary text, copied bigint, failure text, pause_ms bigint) IS 'Ends a claim. `copied` is the generation that was copied, `failure` the error; without both the claim is released.';


--
-- Name: quorate_replications_claim(text, bigint, json, bigint, bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_claim(own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint) RETURNS json
    LANGUAGE sql
    AS $$
    SELECT quorate_replications_take(own_name, own, nodes, size, per_node, lease_ms, 0);
$$;


--
-- Name: FUNCTION quorate_replications_claim(own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_claim(own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint) IS 'Claims replicas for a supervisor of an earlier version.';


--
-- Name: quorate_replications_copied(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_copied(ended json) RETURNS json
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '20ms'
    AS $$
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


--
-- Name: FUNCTION quorate_replications_copied(ended json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_copied(ended json) IS 'Records the copies that have all writes, and returns their positions. The others are left to `quorate_replication_end`.';


--
-- Name: quorate_replications_deleted(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_deleted() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    DELETE FROM replications WHERE id = ANY (ARRAY(
        SELECT q.id FROM old_rows o JOIN replications q USING (repository_id) FOR UPDATE OF q SKIP LOCKED));
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_replications_deleted(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_deleted() IS 'Trigger: removes deleted repositories from the queue.';


--
-- Name: quorate_replications_find(text, json, text, bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_find(storage_of text, configured json, path text, behind bigint, size bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replications_find(storage_of text, configured json, path text, behind bigint, size bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_find(storage_of text, configured json, path text, behind bigint, size bigint) IS 'Scans the next repositories by id, or one by its path, and queues replicas that are missing or outdated.';


--
-- Name: quorate_replications_prioritize(bigint, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_prioritize(repository bigint, targets json) RETURNS boolean
    LANGUAGE plpgsql
    AS $$ BEGIN
    UPDATE replications SET copies = 0, free_at = NULL WHERE id = ANY (ARRAY(
        SELECT id FROM replications
        WHERE repository_id = repository AND supervisor IS NULL AND target IN (SELECT json_array_elements_text(targets))
          AND (copies <> 0 OR free_at IS NOT NULL)
        FOR UPDATE SKIP LOCKED));
    RETURN FOUND;
END $$;


--
-- Name: FUNCTION quorate_replications_prioritize(repository bigint, targets json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_prioritize(repository bigint, targets json) IS 'Makes queued replicas of a repository urgent, and ends their pauses.';


--
-- Name: quorate_replications_renew(text, bigint, json, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_renew(own_name text, own bigint, claims json, lease_ms bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_replications_renew(own_name text, own bigint, claims json, lease_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_renew(own_name text, own bigint, claims json, lease_ms bigint) IS 'Extends claims.';


--
-- Name: quorate_replications_resume(text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_resume(storage_of text, size bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    UPDATE replications SET free_at = NULL WHERE id = ANY (ARRAY(
        SELECT id FROM replications WHERE free_at IS NOT NULL AND supervisor IS NULL AND virtual_storage = storage_of
        ORDER BY copies LIMIT size FOR UPDATE SKIP LOCKED));
END $$;


--
-- Name: FUNCTION quorate_replications_resume(storage_of text, size bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_resume(storage_of text, size bigint) IS 'Ends the pauses of queued replicas in a virtual storage.';


--
-- Name: quorate_replications_take(text, bigint, json, bigint, bigint, bigint, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_replications_take(own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint, reserve bigint) RETURNS json
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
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


--
-- Name: FUNCTION quorate_replications_take(own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint, reserve bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_replications_take(own_name text, own bigint, nodes json, size bigint, per_node bigint, lease_ms bigint, reserve bigint) IS 'Claims replicas that this supervisor copies. At most `depth` are read for each receiving node.';


--
-- Name: quorate_repositories_add(text, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repositories_add(storage_of text, entries json) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    added bigint[];
BEGIN
    IF EXISTS (SELECT FROM json_array_elements(entries) AS entry WHERE entry ->> 1 IS NOT NULL) AND NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    PERFORM set_config('quorate.quiet', 'on', true);
    WITH made AS (
        INSERT INTO repositories (virtual_storage, relative_path, replica_path, generation, "primary", primary_epoch)
        SELECT storage_of, path, coalesce(on_disk, path), 0, leader, CASE WHEN leader IS NOT NULL THEN quorate_next_epoch() END
        FROM (SELECT entry ->> 0 AS path, entry ->> 1 AS leader, entry ->> 4 AS on_disk
              FROM json_array_elements(entries) AS entry ORDER BY 1) wanted
        ON CONFLICT DO NOTHING RETURNING repository_id, "primary", primary_epoch
    ), history AS (
        INSERT INTO primary_changes (epoch, repository_id, previous, current)
        SELECT primary_epoch, repository_id, NULL, "primary" FROM made WHERE primary_epoch IS NOT NULL
    )
    SELECT coalesce(array_agg(repository_id), '{}') INTO added FROM made;
    INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
    SELECT storage_of, relative_path, place, 0, repository_id
    FROM json_array_elements(entries) AS entry
    JOIN repositories ON virtual_storage = storage_of AND relative_path = entry ->> 0 AND repository_id = ANY (added)
    CROSS JOIN LATERAL json_array_elements_text(entry -> 2) AS place;
    INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
    SELECT storage_of, relative_path, place, repository_id
    FROM json_array_elements(entries) AS entry
    JOIN repositories ON virtual_storage = storage_of AND relative_path = entry ->> 0 AND repository_id = ANY (added)
    CROSS JOIN LATERAL json_array_elements_text(entry -> 3) AS place;
    PERFORM set_config('quorate.quiet', 'off', true);
    PERFORM quorate_repositories_changed(added);
    RETURN json_build_object('outcome', 'done', 'added', (
        SELECT json_agg(json_build_array(r.repository_id, r.repository_id = ANY (added), r.primary_epoch,
            CASE WHEN r.repository_id <> ALL (added) THEN (
                SELECT coalesce(json_agg(s.storage), '[]') FROM storage_repositories s
                WHERE s.repository_id = r.repository_id) END) ORDER BY position)
        FROM json_array_elements(entries) WITH ORDINALITY AS listed (entry, position)
        LEFT JOIN repositories r ON r.virtual_storage = storage_of AND r.relative_path = entry ->> 0));
END $$;


--
-- Name: FUNCTION quorate_repositories_add(storage_of text, entries json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repositories_add(storage_of text, entries json) IS 'Creates repositories that do not exist yet.';


--
-- Name: quorate_repositories_changed(bigint[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repositories_changed(changed bigint[]) RETURNS void
    LANGUAGE plpgsql
    AS $$ BEGIN
    INSERT INTO repository_changes (ids) SELECT changed WHERE changed IS DISTINCT FROM '{}';
END $$;


--
-- Name: FUNCTION quorate_repositories_changed(changed bigint[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repositories_changed(changed bigint[]) IS 'Records that the replicas of these repositories have changed, or those of all repositories if there are no ids.';


--
-- Name: quorate_repositories_updated(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repositories_updated() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
DECLARE
    raised bigint[];
BEGIN
    IF current_setting('quorate.quiet', true) = 'on' THEN
        RETURN NULL;
    END IF;
    raised := ARRAY(
        SELECT repository_id FROM new_rows n JOIN old_rows o USING (repository_id)
        WHERE n.generation IS DISTINCT FROM o.generation
          AND NOT (n.generation = o.generation + 1 AND NOT EXISTS (
              SELECT FROM storage_repositories s WHERE s.repository_id = n.repository_id
              AND (s.generation = o.generation
                   OR s.generation = n.generation AND s.xmin <> pg_current_xact_id()::xid))) IS TRUE
          OR (n."primary", n.primary_epoch, n.virtual_storage, n.relative_path, n.replica_path)
             IS DISTINCT FROM (o."primary", o.primary_epoch, o.virtual_storage, o.relative_path, o.replica_path));
    IF raised = '{}' THEN
        RETURN NULL;
    END IF;
    PERFORM quorate_repositories_changed(raised);
    -- History for epochs without an entry.
    INSERT INTO primary_changes (epoch, repository_id, previous, current)
    SELECT n.primary_epoch, n.repository_id, o."primary", n."primary"
    FROM new_rows n JOIN old_rows o USING (repository_id)
    WHERE n.primary_epoch IS DISTINCT FROM o.primary_epoch AND n.primary_epoch IS NOT NULL
    ON CONFLICT (epoch) DO NOTHING;
    PERFORM quorate_announce_each('primaries', (
        SELECT jsonb_agg(DISTINCT jsonb_build_array(place.virtual_storage, place.relative_path, n.repository_id))
        FROM new_rows n JOIN old_rows o USING (repository_id),
             LATERAL (VALUES (n.virtual_storage, n.relative_path), (o.virtual_storage, o.relative_path))
                 AS place (virtual_storage, relative_path)
        WHERE (n."primary", n.primary_epoch, n.virtual_storage, n.relative_path)
           IS DISTINCT FROM (o."primary", o.primary_epoch, o.virtual_storage, o.relative_path)));
    PERFORM quorate_announce_each('replicas', (
        SELECT jsonb_agg(DISTINCT jsonb_build_array(place.virtual_storage, place.relative_path, n.repository_id))
        FROM new_rows n JOIN old_rows o USING (repository_id),
             LATERAL (VALUES (n.virtual_storage, n.relative_path), (o.virtual_storage, o.relative_path))
                 AS place (virtual_storage, relative_path)
        WHERE repository_id = ANY (raised) AND (n.generation, n.virtual_storage, n.relative_path, n.replica_path)
            IS DISTINCT FROM (o.generation, o.virtual_storage, o.relative_path, o.replica_path)));
    PERFORM quorate_announce_unfit(
        ARRAY(SELECT repository_id FROM new_rows n JOIN old_rows o USING (repository_id)
              WHERE repository_id = ANY (raised) AND n.generation IS DISTINCT FROM o.generation));
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_repositories_updated(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repositories_updated() IS 'Trigger: changed primaries and generations.';


--
-- Name: quorate_repository_create(text, text, text, bigint, json, text, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repository_create(storage_of text, path text, on_disk text, wanted_id bigint, replicas json, recorded text, assigned json) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_repository_create(storage_of text, path text, on_disk text, wanted_id bigint, replicas json, recorded text, assigned json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repository_create(storage_of text, path text, on_disk text, wanted_id bigint, replicas json, recorded text, assigned json) IS 'Creates a repository with its replicas and assignments.';


--
-- Name: quorate_repository_delete(bigint, bigint, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repository_delete(repository bigint, own_epoch bigint, own_primary text) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held repositories%ROWTYPE;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR UPDATE;
    RETURN coalesce(quorate_fence(held, own_epoch, own_primary), quorate_repository_remove(held));
END $$;


--
-- Name: FUNCTION quorate_repository_delete(repository bigint, own_epoch bigint, own_primary text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repository_delete(repository bigint, own_epoch bigint, own_primary text) IS 'Deletes a repository.';


--
-- Name: quorate_repository_discard(bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repository_discard(repository bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_repository_discard(repository bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repository_discard(repository bigint) IS 'Deletes a repository that was never written to.';


--
-- Name: quorate_repository_erase(bigint, bigint, text, json, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repository_erase(repository bigint, own_epoch bigint, own_primary text, hosts json, delay_ms bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_repository_erase(repository bigint, own_epoch bigint, own_primary text, hosts json, delay_ms bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repository_erase(repository bigint, own_epoch bigint, own_primary text, hosts json, delay_ms bigint) IS 'Deletes a repository, and has every node that may have its data delete that.';


--
-- Name: quorate_repository_remove(public.repositories); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repository_remove(held public.repositories) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    places json := (SELECT coalesce(json_agg(storage ORDER BY storage COLLATE "C"), '[]'::json)
                    FROM storage_repositories WHERE repository_id = held.repository_id);
BEGIN
    PERFORM quorate_end_marks(held.repository_id, NULL, 'cancelled');
    DELETE FROM repositories WHERE repository_id = held.repository_id;
    RETURN json_build_object('outcome', 'done', 'replica_path', held.replica_path, 'storages', places);
END $$;


--
-- Name: FUNCTION quorate_repository_remove(held public.repositories); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repository_remove(held public.repositories) IS 'Deletes a repository that the caller has locked.';


--
-- Name: quorate_repository_rename(bigint, bigint, text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_repository_rename(repository bigint, own_epoch bigint, own_primary text, wanted text) RETURNS json
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: FUNCTION quorate_repository_rename(repository bigint, own_epoch bigint, own_primary text, wanted text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_repository_rename(repository bigint, own_epoch bigint, own_primary text, wanted text) IS 'Changes the path of a repository.';


--
-- Name: quorate_scoped(text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_scoped(what text) RETURNS text
    LANGUAGE sql IMMUTABLE
    AS $$ SELECT 'quorate_' || what $$;


--
-- Name: FUNCTION quorate_scoped(what text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_scoped(what text) IS 'Adds the prefix of this cluster to the names of channels and locks, which all clusters of a database share.';


--
-- Name: quorate_server(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_server(OUT server_id text, OUT line text) RETURNS record
    LANGUAGE plpgsql
    AS $$ BEGIN
    BEGIN
        server_id := (SELECT system_identifier FROM pg_control_system());
    EXCEPTION WHEN insufficient_privilege OR undefined_function OR feature_not_supported
        OR object_not_in_prerequisite_state THEN
        server_id := coalesce((SELECT system_identifier FROM eras ORDER BY era DESC LIMIT 1), 'unknown');
    END;
    BEGIN
        line := substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8);
    EXCEPTION WHEN insufficient_privilege OR undefined_function OR feature_not_supported
        OR object_not_in_prerequisite_state THEN
        -- A standby has no current timeline either, and must not be taken for a writable server.
        IF pg_is_in_recovery() THEN
            RAISE;
        END IF;
        line := coalesce((SELECT timeline FROM eras ORDER BY era DESC LIMIT 1), 'unknown');
    END;
END $$;


--
-- Name: FUNCTION quorate_server(OUT server_id text, OUT line text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_server(OUT server_id text, OUT line text) IS 'The identifier and timeline of this server.';


--
-- Name: quorate_settings(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_settings() RETURNS json
    LANGUAGE plpgsql STABLE
    AS $$ BEGIN
    RETURN (SELECT json_build_object('cluster', cluster_id, 'revision', revision, 'settings', json_build_object(
        'profile', profile, 'policy', policy, 'expected_supervisors', expected_supervisors,
        'voter_ttl', voter_ttl_ms, 'vote_ttl', vote_ttl_ms, 'decision_ttl', decision_ttl_ms,
        'without_candidate', without_candidate, 'praefect_notifications', praefect_notifications))
        FROM settings);
END $$;


--
-- Name: FUNCTION quorate_settings(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_settings() IS 'The settings as JSON.';


--
-- Name: quorate_settings_seed(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_settings_seed(wanted json) RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
    INSERT INTO settings (cluster_id, profile, policy, expected_supervisors, voter_ttl_ms, vote_ttl_ms, decision_ttl_ms,
                          without_candidate, praefect_notifications)
    SELECT gen_random_uuid()::text, profile, policy, expected_supervisors, voter_ttl, vote_ttl, decision_ttl,
           without_candidate, praefect_notifications
    FROM json_to_record(wanted) AS w (profile text, policy text, expected_supervisors bigint, voter_ttl bigint,
                                      vote_ttl bigint, decision_ttl bigint, without_candidate text,
                                      praefect_notifications boolean)
    WHERE NOT EXISTS (SELECT FROM settings)
    ON CONFLICT DO NOTHING;
    INSERT INTO eras (era, system_identifier, timeline, reason)
    SELECT 1, server_id, line, 'the first start' FROM quorate_server() WHERE NOT EXISTS (SELECT FROM eras)
    ON CONFLICT DO NOTHING;
    RETURN quorate_settings();
END $$;


--
-- Name: FUNCTION quorate_settings_seed(wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_settings_seed(wanted json) IS 'Stores the settings and the first era if there are none.';


--
-- Name: quorate_settings_update(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_settings_update(wanted json) RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_settings_seed(wanted);
    UPDATE settings SET revision = revision + 1, profile = w.profile, policy = w.policy,
        expected_supervisors = w.expected_supervisors, voter_ttl_ms = w.voter_ttl, vote_ttl_ms = w.vote_ttl,
        decision_ttl_ms = w.decision_ttl, without_candidate = w.without_candidate, praefect_notifications = w.praefect_notifications
    FROM json_to_record(wanted) AS w (profile text, policy text, expected_supervisors bigint, voter_ttl bigint,
                                      vote_ttl bigint, decision_ttl bigint, without_candidate text,
                                      praefect_notifications boolean);
    PERFORM quorate_announce('votes', ''); -- Supervisors read the settings together with votes.
    RETURN quorate_settings();
END $$;


--
-- Name: FUNCTION quorate_settings_update(wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_settings_update(wanted json) IS 'Replaces the settings.';


--
-- Name: quorate_settle_cas(text, text, text, bigint, bigint, text, bigint, text, text, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_settle_cas(proposed text, storage_of text, led_by text, seen_era bigint, seen_at bigint, proposer text, own bigint, reason text, votes_and_counts text, wanted json) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    alone boolean := pg_try_advisory_xact_lock(hashtextextended(quorate_scoped('settles ') || storage_of, 0));
    won json;
    ids bigint[];
    epochs bigint[];
    versions bigint[];
    storages text[];
    held bigint[];
    told text[];
BEGIN
    -- A retry after a lost answer finds its own decision.
    won := (SELECT json_agg(json_build_array(repository_id, epoch)) FROM primary_changes WHERE decision = proposed);
    IF won IS NOT NULL THEN
        RETURN json_build_object('outcome', 'done', 'won', won);
    ELSIF NOT alone THEN
        RETURN json_build_object('outcome', 'busy');
    ELSIF NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    -- Each use of `wanted` would parse it again.
    SELECT array_agg(id), array_agg(epoch), array_agg(facts), array_agg(elected) INTO ids, epochs, versions, storages
    FROM json_to_recordset(wanted) AS w (id bigint, epoch bigint, facts bigint, elected text);
    -- In order of id, without repositories that another transaction has locked.
    held := ARRAY(SELECT repository_id FROM repositories WHERE repository_id = ANY (ids)
                  ORDER BY repository_id FOR NO KEY UPDATE SKIP LOCKED);
    PERFORM quorate_raise_pending(held);
    IF NOT (quorate_may_commit(seen_era, seen_at, proposer, own) AND quorate_may_elect(reason)) THEN
        RETURN json_build_object('outcome', 'done', 'won', '[]'::json);
    END IF;
    -- This statement sees what was committed before the locks. It writes history and notifications itself and turns off the triggers:
    -- they would join all rows with a plan that the session made for few rows, which took five times as long.
    PERFORM set_config('quorate.quiet', 'on', true);
    -- A repository with an unchanged epoch still has the same primary.
    WITH changed AS (
        UPDATE repositories r SET "primary" = w.elected, primary_epoch = (seen_era << 37) | nextval('primary_epochs')
        FROM unnest(ids, epochs, versions, storages) AS w (id, epoch, facts, elected)
        WHERE r.repository_id = w.id AND r.repository_id = ANY (held)
          AND r.facts_version = w.facts AND r.primary_epoch IS NOT DISTINCT FROM w.epoch
        RETURNING r.repository_id, r.primary_epoch, r."primary"
    ), given AS (
        INSERT INTO primary_changes (epoch, repository_id, previous, current, decision)
        SELECT primary_epoch, repository_id, led_by, "primary", proposed FROM changed
        RETURNING repository_id, epoch
    )
    SELECT json_agg(json_build_array(repository_id, epoch)), array_agg(repository_id) INTO won, held FROM given;
    PERFORM set_config('quorate.quiet', 'off', true);
    IF won IS NULL THEN
        RETURN json_build_object('outcome', 'done', 'won', '[]'::json);
    END IF;
    INSERT INTO decisions (id, supervisor, incarnation, kind, why, evidence)
    VALUES (proposed, proposer, own, CASE WHEN storages[1] IS NULL THEN 'demote' ELSE 'elect' END,
            reason, votes_and_counts);
    -- For many repositories there is one notification, which names the former primary: cache entries with other primaries stay.
    IF cardinality(held) > 64 THEN
        told := ARRAY[quorate_elected(json_build_object('virtual_storage', storage_of, 'primary', led_by)::text)];
    ELSE
        told := ARRAY(SELECT quorate_elected(quorate_key(virtual_storage, relative_path, repository_id)) FROM repositories
                      WHERE repository_id = ANY (held));
    END IF;
    RETURN json_build_object('outcome', 'done', 'won', won, 'tell', told);
END $$;


--
-- Name: FUNCTION quorate_settle_cas(proposed text, storage_of text, led_by text, seen_era bigint, seen_at bigint, proposer text, own bigint, reason text, votes_and_counts text, wanted json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_settle_cas(proposed text, storage_of text, led_by text, seen_era bigint, seen_at bigint, proposer text, own bigint, reason text, votes_and_counts text, wanted json) IS 'Bulk failover: as `quorate_primary_cas`, for many repositories of one failed primary.';


--
-- Name: quorate_shard_cas(text, text, bigint, bigint, bigint, text, text, bigint, text, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_shard_cas(proposed text, shard text, seen_epoch bigint, seen_era bigint, seen_at bigint, elected text, proposer text, own bigint, reason text, votes_and_candidates text) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held shard_primaries%ROWTYPE;
    given bigint;
BEGIN
    -- The row may not exist yet, so the name is locked, too. Other writers lock only the row.
    PERFORM pg_advisory_xact_lock(hashtextextended(quorate_scoped('shard ') || shard, 0));
    SELECT * INTO held FROM shard_primaries WHERE shard_name = shard FOR NO KEY UPDATE;
    -- A retry after a lost answer finds its own decision.
    SELECT epoch INTO given FROM shard_changes WHERE decision = proposed AND virtual_storage = shard;
    IF given IS NOT NULL THEN
        RETURN json_build_object('outcome', 'won', 'epoch', given);
    END IF;
    IF NOT quorate_era_holds() THEN
        RETURN json_build_object('outcome', 'era_changed');
    END IF;
    IF held.epoch IS DISTINCT FROM seen_epoch
       OR NOT (quorate_may_commit(seen_era, seen_at, proposer, own) AND quorate_may_elect(reason))
    THEN
        RETURN json_build_object('outcome', 'lost');
    END IF;
    given := quorate_next_epoch();
    IF elected IS NULL THEN
        UPDATE shard_primaries SET demoted = true, epoch = given WHERE shard_name = shard;
    ELSE
        -- The column is narrower than a supervisor's name.
        INSERT INTO shard_primaries AS s (shard_name, node_name, elected_by_praefect, elected_at, demoted, epoch)
        VALUES (shard, elected, left(proposer, 255), clock_timestamp(), false, given)
        ON CONFLICT (shard_name) DO UPDATE SET node_name = excluded.node_name, demoted = false, epoch = excluded.epoch,
            elected_by_praefect = excluded.elected_by_praefect, elected_at = excluded.elected_at
        -- Another writer may have added the row since it was read.
        WHERE s.epoch IS NOT DISTINCT FROM seen_epoch;
    END IF;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'lost');
    END IF;
    INSERT INTO decisions (id, supervisor, incarnation, kind, why, evidence)
    VALUES (proposed, proposer, own, CASE WHEN elected IS NULL THEN 'demote_shard' ELSE 'elect_shard' END, reason,
            votes_and_candidates)
    ON CONFLICT (id) DO NOTHING;
    UPDATE shard_changes SET decision = proposed WHERE epoch = given;
    -- Such changes are rare, so each one also deletes old history.
    DELETE FROM shard_changes WHERE virtual_storage = shard AND at < clock_timestamp() - interval '30 days';
    RETURN json_build_object('outcome', 'won', 'epoch', given);
END $$;


--
-- Name: FUNCTION quorate_shard_cas(proposed text, shard text, seen_epoch bigint, seen_era bigint, seen_at bigint, elected text, proposer text, own bigint, reason text, votes_and_candidates text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_shard_cas(proposed text, shard text, seen_epoch bigint, seen_era bigint, seen_at bigint, elected text, proposer text, own bigint, reason text, votes_and_candidates text) IS 'Elects or demotes the primary of a virtual storage if it is unchanged.';


--
-- Name: quorate_shard_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_shard_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF TG_OP = 'UPDATE' AND NEW.epoch IS NOT DISTINCT FROM OLD.epoch THEN
        RETURN NULL;
    END IF;
    INSERT INTO shard_changes (epoch, virtual_storage, previous, current)
    VALUES (NEW.epoch, NEW.shard_name,
            CASE WHEN TG_OP = 'UPDATE' AND NOT OLD.demoted THEN OLD.node_name END,
            CASE WHEN NOT NEW.demoted THEN NEW.node_name END);
    PERFORM quorate_announce('primaries', json_build_object('virtual_storage', NEW.shard_name)::text);
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_shard_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_shard_moved() IS 'Trigger: history and notification of a changed primary.';


--
-- Name: quorate_storage_update(text, text, integer, boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_storage_update(storage_of text, place text, new_priority integer, new_draining boolean) RETURNS json
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO storages AS s (virtual_storage, storage, priority, draining)
    VALUES (storage_of, place, coalesce(new_priority, 100), coalesce(new_draining, false))
    ON CONFLICT (virtual_storage, storage) DO UPDATE
        SET priority = coalesce(new_priority, s.priority), draining = coalesce(new_draining, s.draining),
            draining_until = CASE WHEN new_draining IS NULL THEN s.draining_until END;
    RETURN json_build_object('outcome', 'done');
END $$;


--
-- Name: FUNCTION quorate_storage_update(storage_of text, place text, new_priority integer, new_draining boolean); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_storage_update(storage_of text, place text, new_priority integer, new_draining boolean) IS 'Changes the priority of a storage, or whether it drains.';


--
-- Name: quorate_storages_emptied(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_storages_emptied() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_announce('primaries', '{}');
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_storages_emptied(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_storages_emptied() IS 'Trigger: a TRUNCATE of the storages.';


--
-- Name: quorate_storages_moved(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_storages_moved() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN
    IF TG_OP = 'INSERT' AND (NEW.priority, NEW.draining) = (100, false) THEN
        -- These are the defaults of a storage without a row. Its first penalty adds one.
        RETURN NULL;
    END IF;
    IF TG_OP <> 'DELETE' AND (TG_OP = 'INSERT'
        OR (NEW.virtual_storage, NEW.priority, NEW.draining) IS DISTINCT FROM (OLD.virtual_storage, OLD.priority, OLD.draining))
    THEN
        PERFORM quorate_announce('primaries', json_build_object('virtual_storage', NEW.virtual_storage)::text);
    END IF;
    IF TG_OP = 'DELETE' OR (TG_OP = 'UPDATE' AND NEW.virtual_storage <> OLD.virtual_storage) THEN
        PERFORM quorate_announce('primaries', json_build_object('virtual_storage', OLD.virtual_storage)::text);
    END IF;
    RETURN NULL;
END $$;


--
-- Name: FUNCTION quorate_storages_moved(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_storages_moved() IS 'Trigger: a storage that drains, or whose priority changed, may have to give up its primaries. A penalty changes none.';


--
-- Name: quorate_supervisor_heartbeat(text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_supervisor_heartbeat(own_name text, own bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held supervisors%ROWTYPE;
    rules settings%ROWTYPE;
    stamped timestamptz;
BEGIN
    SELECT * INTO held FROM supervisors WHERE name = own_name FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'gone');
    ELSIF held.incarnation <> own THEN
        RETURN json_build_object('outcome', 'superseded', 'by', held.incarnation);
    END IF;
    SELECT * INTO rules FROM settings;
    IF NOT quorate_is_within(held.heartbeat_at, rules.voter_ttl_ms) THEN
        RETURN json_build_object('outcome', 'lapsed');
    END IF;
    stamped := clock_timestamp();
    UPDATE supervisors SET heartbeat_at = stamped, heartbeat_minute = floor(extract(epoch FROM stamped) / 60)
    WHERE name = own_name;
    -- The first heartbeat of a minute deletes old rows, because a stable cluster has no registrations, which do so otherwise.
    IF date_trunc('minute', held.heartbeat_at) < date_trunc('minute', stamped) THEN
        PERFORM quorate_prune(own_name);
    END IF;
    RETURN json_build_object('outcome', 'alive', 'at', quorate_micros(stamped), 'settings_revision', rules.revision);
END $$;


--
-- Name: FUNCTION quorate_supervisor_heartbeat(own_name text, own bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_supervisor_heartbeat(own_name text, own bigint) IS 'Stores a heartbeat.';


--
-- Name: quorate_supervisor_recuse(text, bigint, text); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_supervisor_recuse(own_name text, own bigint, reason text) RETURNS json
    LANGUAGE plpgsql
    AS $$
BEGIN
    UPDATE supervisors SET recused_reason = reason, recused_since = CASE WHEN reason IS NOT NULL THEN clock_timestamp() END
    WHERE name = own_name AND incarnation = own;
    IF FOUND THEN
        PERFORM quorate_announce('votes', own_name);
    END IF;
    RETURN json_build_object('mine', FOUND);
END $$;


--
-- Name: FUNCTION quorate_supervisor_recuse(own_name text, own bigint, reason text); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_supervisor_recuse(own_name text, own bigint, reason text) IS 'Stores that a supervisor is recused, and why. Without a reason it is no longer recused.';


--
-- Name: quorate_supervisor_register(text, bigint, text, text, json, text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_supervisor_register(own_name text, previous bigint, own_address text, own_version text, nodes json, own_process text, own_attempt bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held supervisors%ROWTYPE;
    own_place boolean;
    takeover boolean;
    own bigint;
    stamped timestamptz;
BEGIN
    -- The row may not exist yet, so the name is locked, too.
    PERFORM pg_advisory_xact_lock(hashtextextended(quorate_scoped('supervisor ') || own_name, 0));
    SELECT * INTO held FROM supervisors WHERE name = own_name FOR UPDATE;
    own_place := coalesce(held.process = own_process OR held.incarnation = previous, false);
    -- A late registration of this process, or of one that another process has replaced.
    IF held.process = own_process AND held.attempt >= own_attempt OR NOT own_place AND previous < held.incarnation THEN
        RETURN json_build_object('outcome', 'superseded', 'by', held.incarnation);
    END IF;
    takeover := held.name IS NOT NULL AND NOT own_place
        AND quorate_is_within(held.heartbeat_at, (SELECT voter_ttl_ms FROM settings));
    IF takeover AND quorate_is_within(held.superseded_live_at, 60000) THEN
        RETURN json_build_object('outcome', 'name_in_use', 'held_by', held.incarnation);
    END IF;
    own := nextval('incarnations');
    DELETE FROM node_status ns WHERE ns.praefect_name = own_name AND NOT EXISTS (
        SELECT FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text)
        WHERE n.virtual_storage = ns.shard_name AND n.storage = ns.node_name);
    INSERT INTO node_status (praefect_name, shard_name, node_name, verdict, incarnation)
    SELECT DISTINCT own_name, n.virtual_storage, n.storage, 'none', own
    FROM json_to_recordset(nodes) AS n (virtual_storage text, storage text)
    ORDER BY 2, 3
    ON CONFLICT DO NOTHING;
    PERFORM quorate_prune(own_name);
    INSERT INTO supervisors AS s (name, incarnation, registered_at, superseded_live_at, heartbeat_at, version, address,
                                  process, attempt)
    VALUES (own_name, own, clock_timestamp(), CASE WHEN takeover THEN clock_timestamp() END, clock_timestamp(),
            own_version, own_address, own_process, own_attempt)
    ON CONFLICT (name) DO UPDATE SET incarnation = excluded.incarnation, registered_at = excluded.registered_at,
        -- A process that registers again keeps the time at which it replaced another one.
        superseded_live_at = CASE WHEN own_place THEN s.superseded_live_at ELSE excluded.superseded_live_at END,
        recused_since = NULL, recused_reason = NULL, version = excluded.version, address = excluded.address,
        process = excluded.process, attempt = excluded.attempt,
        heartbeat_at = clock_timestamp()
    RETURNING s.heartbeat_at INTO stamped;
    PERFORM quorate_announce('votes', own_name);
    RETURN json_build_object('outcome', 'registered', 'incarnation', own, 'at', quorate_micros(stamped));
END $$;


--
-- Name: FUNCTION quorate_supervisor_register(own_name text, previous bigint, own_address text, own_version text, nodes json, own_process text, own_attempt bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_supervisor_register(own_name text, previous bigint, own_address text, own_version text, nodes json, own_process text, own_attempt bigint) IS 'Registers a supervisor under a new incarnation.';


--
-- Name: quorate_supervisor_remove(text, bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_supervisor_remove(own_name text, own bigint) RETURNS json
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM 1 FROM supervisors WHERE name = own_name AND incarnation = own FOR UPDATE;
    IF NOT FOUND THEN
        RETURN json_build_object('removed', false);
    END IF;
    DELETE FROM node_status WHERE praefect_name = own_name;
    DELETE FROM supervisors WHERE name = own_name;
    PERFORM quorate_announce('votes', own_name);
    RETURN json_build_object('removed', true);
END $$;


--
-- Name: FUNCTION quorate_supervisor_remove(own_name text, own bigint); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_supervisor_remove(own_name text, own bigint) IS 'Removes a supervisor that stops, with its votes.';


--
-- Name: supervisors; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.supervisors (
    name text NOT NULL,
    incarnation bigint NOT NULL,
    registered_at timestamp with time zone NOT NULL,
    superseded_live_at timestamp with time zone,
    heartbeat_at timestamp with time zone NOT NULL,
    recused_since timestamp with time zone,
    recused_reason text,
    version text NOT NULL,
    address text,
    process text,
    attempt bigint,
    heartbeat_minute bigint
);


--
-- Name: TABLE supervisors; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.supervisors IS 'Registered supervisors, with the time of their last heartbeat.';


--
-- Name: quorate_supervisors(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_supervisors() RETURNS SETOF public.supervisors
    LANGUAGE plpgsql STABLE ROWS 5
    SET enable_sort TO 'off'
    SET enable_incremental_sort TO 'off'
    AS $$
DECLARE
    latest supervisors%ROWTYPE;
BEGIN
    SELECT * INTO latest FROM supervisors ORDER BY name, heartbeat_minute DESC NULLS LAST LIMIT 1;
    WHILE FOUND LOOP
        RETURN NEXT latest;
        SELECT * INTO latest FROM supervisors WHERE name > latest.name
        ORDER BY name, heartbeat_minute DESC NULLS LAST LIMIT 1;
    END LOOP;
END $$;


--
-- Name: FUNCTION quorate_supervisors(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_supervisors() IS 'All supervisors, found through an index.';


--
-- Name: quorate_try_lock(bigint[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_try_lock(ids bigint[]) RETURNS boolean
    LANGUAGE plpgsql
    SET lock_timeout TO '50ms'
    AS $$ BEGIN
    PERFORM FROM repositories WHERE repository_id = ANY (ids) ORDER BY repository_id FOR NO KEY UPDATE;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;


--
-- Name: FUNCTION quorate_try_lock(ids bigint[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_try_lock(ids bigint[]) IS 'Locks all of these repositories, or none if another transaction holds one for 50 ms.';


--
-- Name: quorate_up_to_date(public.repositories); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_up_to_date(held public.repositories) RETURNS text[]
    LANGUAGE plpgsql
    AS $$ BEGIN
    RETURN (SELECT up_to_date FROM quorate_replica_sets(held.repository_id, held.generation));
END $$;


--
-- Name: FUNCTION quorate_up_to_date(held public.repositories); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_up_to_date(held public.repositories) IS 'The storages whose replica has all writes, and is not marked for deletion.';


--
-- Name: quorate_votes_write(text, bigint, bigint, json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_votes_write(own_name text, own bigint, number bigint, votes json) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    changed bigint;
BEGIN
    -- This lock excludes a new registration, but not another batch of this supervisor: numbers put the batches in order.
    PERFORM 1 FROM supervisors WHERE name = own_name AND incarnation = own FOR SHARE;
    IF NOT FOUND THEN
        RETURN json_build_object('outcome', 'not_mine');
    END IF;
    INSERT INTO node_status (praefect_name, shard_name, node_name, verdict)
    SELECT own_name, v.virtual_storage, v.storage, 'none'
    FROM json_to_recordset(votes) AS v (virtual_storage text, storage text)
    WHERE NOT EXISTS (SELECT FROM node_status ns WHERE ns.praefect_name = own_name
                      AND ns.shard_name = v.virtual_storage AND ns.node_name = v.storage)
    ORDER BY 2, 3
    ON CONFLICT DO NOTHING;
    -- Locks the rows in one order. The statement below then sees what a later batch has stored meanwhile.
    PERFORM 1 FROM node_status ns
    JOIN json_to_recordset(votes) AS v (virtual_storage text, storage text)
      ON ns.shard_name = v.virtual_storage AND ns.node_name = v.storage
    WHERE ns.praefect_name = own_name
    ORDER BY ns.shard_name, ns.node_name FOR UPDATE OF ns;
    WITH newer AS (
        SELECT ns.id, v.opinion,
            -- A vote of an earlier incarnation counts as none.
            CASE WHEN ns.incarnation = own THEN ns.verdict ELSE 'none' END IS DISTINCT FROM v.opinion AS differs
        FROM node_status ns
        JOIN json_to_recordset(votes) AS v (virtual_storage text, storage text, opinion text)
          ON ns.shard_name = v.virtual_storage AND ns.node_name = v.storage
        WHERE ns.praefect_name = own_name
          AND (ns.incarnation IS NULL OR ns.incarnation < own
               OR (ns.incarnation = own AND (ns.vote_number IS NULL OR ns.vote_number < number)))
    ), stored AS (
        UPDATE node_status ns SET verdict = newer.opinion, incarnation = own, vote_number = number,
            last_contact_attempt_at = CASE WHEN newer.opinion = 'none' THEN ns.last_contact_attempt_at
                                           ELSE clock_timestamp() END,
            last_seen_active_at = CASE WHEN newer.opinion = 'up' THEN clock_timestamp() ELSE ns.last_seen_active_at END
        FROM newer WHERE ns.id = newer.id
        RETURNING newer.differs
    )
    SELECT count(*) FILTER (WHERE differs) INTO changed FROM stored;
    IF changed > 0 THEN
        PERFORM quorate_announce('votes', own_name);
    END IF;
    RETURN json_build_object('outcome', 'written', 'changed', changed);
END $$;


--
-- Name: FUNCTION quorate_votes_write(own_name text, own bigint, number bigint, votes json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_votes_write(own_name text, own bigint, number bigint, votes json) IS 'Stores a batch of votes. A batch that was overtaken by a later one changes nothing.';


--
-- Name: quorate_warm_up(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_warm_up() RETURNS json
    LANGUAGE plpgsql
    AS $$ BEGIN
    PERFORM quorate_may_commit(0, 0, '', 0), quorate_may_elect(''), quorate_is_within(now(), 0), quorate_key('', '', 0),
        quorate_announce_keys('votes', '{}');
    RETURN '{}';
END $$;


--
-- Name: FUNCTION quorate_warm_up(); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_warm_up() IS 'Changes nothing. Compiles functions that a failover needs, and a write without rows does not reach.';


--
-- Name: quorate_write_acknowledge(bigint, bigint, text, json, integer, integer); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_write_acknowledge(repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer) RETURNS json
    LANGUAGE sql
    AS $$
    SELECT quorate_write_record(repository, own_epoch, own_primary, acknowledged, copies, configured, NULL);
$$;


--
-- Name: FUNCTION quorate_write_acknowledge(repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_write_acknowledge(repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer) IS 'Acknowledges a write for a supervisor that knows no learners.';


--
-- Name: quorate_write_quorum(bigint, text[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_write_quorum(repository bigint, configured text[]) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    assigned text[] := ARRAY(SELECT storage FROM repository_assignments WHERE repository_id = repository);
    marked text[] := quorate_marked(repository);
    members bigint;
    removed bigint;
BEGIN
    SELECT count(*) FILTER (WHERE storage = ANY (configured) AND (storage = ANY (assigned) OR NOT assigned && configured)),
           count(*) FILTER (WHERE storage <> ALL (configured) AND (storage = ANY (assigned) OR assigned = '{}'))
    INTO members, removed
    FROM storage_repositories WHERE repository_id = repository AND storage <> ALL (marked);
    RETURN greatest(members / 2 + 1, least(members + removed, 2));
END $$;


--
-- Name: FUNCTION quorate_write_quorum(repository bigint, configured text[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_write_quorum(repository bigint, configured text[]) IS 'The number of up-to-date replicas that are a majority for a write.';


--
-- Name: quorate_write_record(bigint, bigint, text, json, integer, integer, text[]); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_write_record(repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer, nodes text[]) RETURNS json
    LANGUAGE plpgsql
    AS $$
DECLARE
    held repositories%ROWTYPE;
    answer json;
    storages text[] := ARRAY(SELECT json_array_elements_text(acknowledged));
    needed bigint := copies;
    applied bigint;
    moved bigint;
    outdated bigint;
BEGIN
    SELECT * INTO held FROM repositories WHERE repository_id = repository FOR NO KEY UPDATE;
    answer := quorate_fence(held, own_epoch, own_primary);
    IF answer IS NOT NULL THEN
        RETURN answer;
    END IF;
    IF own_epoch IS NOT NULL THEN
        IF NOT own_primary = ANY (storages) THEN
            RETURN quorate_refused('primary_not_acknowledged');
        ELSIF NOT EXISTS (SELECT FROM storage_repositories WHERE repository_id = repository AND storage = own_primary
                          AND generation = held.generation) THEN
            RETURN quorate_refused('outdated_nodes');
        END IF;
    END IF;
    IF nodes <> '{}' THEN
        needed := quorate_write_quorum(repository, nodes);
    ELSIF configured IS NOT NULL THEN
        SELECT coalesce(nullif(count(*), 0), configured) / 2 + 1 INTO needed
        FROM repository_assignments WHERE repository_id = repository;
    END IF;
    IF needed IS NOT NULL THEN
        SELECT count(*) INTO applied FROM storage_repositories
        WHERE repository_id = repository AND storage = ANY (storages) AND generation = held.generation;
        IF applied < needed THEN
            RETURN json_build_object('outcome', 'done', 'copies', applied, 'needed', needed);
        END IF;
    END IF;
    PERFORM set_config('quorate.quiet', 'on', true);
    UPDATE storage_repositories SET generation = generation + 1
    WHERE repository_id = repository AND storage = ANY (storages) AND generation = held.generation;
    GET DIAGNOSTICS moved = ROW_COUNT;
    IF moved > 0 THEN
        UPDATE repositories SET generation = generation + 1 WHERE repository_id = repository;
    END IF;
    PERFORM set_config('quorate.quiet', 'off', true);
    IF moved = 0 THEN
        RETURN quorate_refused('outdated_nodes');
    END IF;
    outdated := (SELECT max(generation) FROM storage_repositories
                 WHERE repository_id = repository AND generation <= held.generation);
    -- The set of up-to-date replicas has changed: one missed this write, or another writer had put one ahead.
    IF outdated = held.generation
        OR moved <> (SELECT count(*) FROM storage_repositories
                     WHERE repository_id = repository AND generation = held.generation + 1) THEN
        PERFORM quorate_announce('replicas', quorate_key(held.virtual_storage, held.relative_path, repository));
        PERFORM quorate_announce_unfit(ARRAY[repository]);
        PERFORM quorate_repositories_changed(ARRAY[repository]);
    END IF;
    RETURN json_build_object('outcome', 'done', 'generation', held.generation + 1, 'outdated', outdated);
END $$;


--
-- Name: FUNCTION quorate_write_record(repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer, nodes text[]); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_write_record(repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer, nodes text[]) IS 'Acknowledges a write. `outdated` in the result is the highest generation of a replica that lacks it.';


--
-- Name: quorate_writes_acknowledge(json); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.quorate_writes_acknowledge(writes json) RETURNS json
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    entry record;
    listed jsonb := writes;
    answers json[] := array_fill(NULL::json, ARRAY[json_array_length(writes)]);
    ids bigint[] := ARRAY(SELECT DISTINCT (write ->> 0)::bigint FROM jsonb_array_elements(listed) AS write);
    obtained bigint[] := '{}';
    locked bigint[];
    -- Repositories whose writes count together, with their generations and the numbers of writes.
    usual bigint[] := '{}';
    before bigint[];
    counts bigint[];
    -- For each of them: the storages that applied the writes, and the highest generation of another replica.
    applied jsonb[];
    behind bigint[];
    -- Those that lose an up-to-date replica, and their keys in the change feed.
    shrunk bigint[] := '{}';
    keys text[];
BEGIN
    FOR attempt IN 1..25 LOOP
        locked := '{}';
        EXIT WHEN cardinality(ids) = 1;
        obtained := obtained || ARRAY(
            SELECT repository_id FROM repositories WHERE repository_id = ANY (ids) AND repository_id <> ALL (obtained)
            FOR NO KEY UPDATE SKIP LOCKED);
        EXIT WHEN cardinality(obtained) = cardinality(ids);
        locked := ARRAY(
            SELECT repository_id FROM repositories WHERE repository_id = ANY (ids) AND repository_id <> ALL (obtained));
        EXIT WHEN locked = '{}';
        PERFORM pg_sleep(0.002);
    END LOOP;
    IF cardinality(ids) <= 1 THEN
        PERFORM FROM repositories WHERE repository_id = ANY (ids) FOR NO KEY UPDATE;
    END IF;
    IF quorate_era_holds() THEN
        SELECT coalesce(array_agg(id), '{}'), array_agg(generation), array_agg(count), array_agg(storages), array_agg(outdated),
               coalesce(array_agg(id) FILTER (WHERE outdated = generation), '{}'),
               array_agg(quorate_key(virtual_storage, relative_path, id)) FILTER (WHERE outdated = generation)
        INTO usual, before, counts, applied, behind, shrunk, keys
        FROM (
            SELECT held.repository_id AS id, held.generation, held.virtual_storage, held.relative_path, count(*) AS count,
                   (array_agg(write -> 3))[1] AS storages, max(replicas.outdated) AS outdated
            FROM jsonb_array_elements(listed) AS write,
            LATERAL (SELECT * FROM repositories WHERE repository_id = (write ->> 0)::bigint OFFSET 0) AS held,
            LATERAL (
                SELECT count(*) AS total, count(*) FILTER (WHERE has_write) AS copies,
                       max(s.generation) FILTER (WHERE NOT has_write) AS outdated, max(s.generation) AS highest,
                       bool_or(has_write AND s.storage = held."primary") AS has_primary
                FROM storage_repositories s,
                     LATERAL (SELECT s.generation = held.generation AND write -> 3 ? s.storage AS has_write) AS replica
                WHERE s.repository_id = held.repository_id
            ) AS replicas
            WHERE held.repository_id <> ALL (locked)
            GROUP BY 1, 2, 3, 4
            HAVING (count(*) = 1 OR max(replicas.outdated) IS NULL) AND bool_and(
                coalesce(held.primary_epoch = (write ->> 1)::bigint AND held."primary" = write ->> 2
                         AND replicas.highest = held.generation AND replicas.has_primary, false)
                AND replicas.copies > replicas.total / 2
                AND replicas.copies >= CASE WHEN write ->> 5 IS NULL THEN coalesce((write ->> 4)::bigint, 1) ELSE (
                    SELECT coalesce(nullif(count(*), 0), (write ->> 5)::bigint) / 2 + 1
                    FROM repository_assignments a WHERE a.repository_id = held.repository_id
                ) END)
        ) AS found;
    END IF;
    IF usual <> '{}' OR ids = '{}' THEN
        PERFORM set_config('quorate.quiet', 'on', true);
        UPDATE storage_repositories SET generation = generation + counts[array_position(usual, repository_id)]
        WHERE repository_id = ANY (usual) AND generation = before[array_position(usual, repository_id)]
          AND applied[array_position(usual, repository_id)] ? storage;
        UPDATE repositories SET generation = generation + counts[array_position(usual, repository_id)]
        WHERE repository_id = ANY (usual);
        PERFORM set_config('quorate.quiet', 'off', true);
    END IF;
    IF shrunk <> '{}' OR ids = '{}' THEN
        PERFORM quorate_announce_keys('replicas', keys), quorate_announce_unfit(shrunk), quorate_repositories_changed(shrunk);
    END IF;
    IF cardinality(usual) + cardinality(locked) < cardinality(ids) THEN
        FOR entry IN
            SELECT write, position::integer FROM jsonb_array_elements(listed) WITH ORDINALITY AS listed (write, position)
            WHERE (write ->> 0)::bigint <> ALL (usual || locked) ORDER BY (write ->> 0)::bigint, position
        LOOP
            answers[entry.position] := quorate_write_record(
                (entry.write ->> 0)::bigint, (entry.write ->> 1)::bigint, entry.write ->> 2, (entry.write -> 3)::json,
                (entry.write ->> 4)::integer, (entry.write ->> 5)::integer,
                ARRAY(SELECT jsonb_array_elements_text(nullif(entry.write -> 6, 'null'))));
        END LOOP;
    END IF;
    RETURN json_build_object('results', (
        SELECT coalesce(json_agg(
            coalesce(answers[position], json_build_object(
                'outcome', 'done', 'generation', before[array_position(usual, id)] + number,
                'outdated', behind[array_position(usual, id)], 'locked', id = ANY (locked)))
            ORDER BY position), '[]')
        FROM (
            SELECT position, id, row_number() OVER (PARTITION BY id ORDER BY position) AS number
            FROM jsonb_array_elements(listed) WITH ORDINALITY AS listed (write, position),
                 LATERAL (SELECT (write ->> 0)::bigint AS id) AS of
        ) AS counted));
END $$;


--
-- Name: FUNCTION quorate_writes_acknowledge(writes json); Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON FUNCTION public.quorate_writes_acknowledge(writes json) IS 'Acknowledges several writes.';


--
-- Name: __diesel_schema_migrations; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.__diesel_schema_migrations (
    version character varying(50) NOT NULL,
    run_on timestamp without time zone DEFAULT CURRENT_TIMESTAMP NOT NULL
);


--
-- Name: changes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.changes (
    id bigint NOT NULL,
    kind text NOT NULL,
    key text NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    notified_after_commit boolean DEFAULT false NOT NULL
);


--
-- Name: TABLE changes; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.changes IS 'The change feed: each notification of the last hour.';


--
-- Name: changes_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.changes ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.changes_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: cluster_events; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.cluster_events (
    id bigint NOT NULL,
    kind text NOT NULL,
    subject text NOT NULL,
    state text NOT NULL,
    details text NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);


--
-- Name: TABLE cluster_events; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.cluster_events IS 'Verdicts about nodes and pauses of automatic failover, for 30 days.';


--
-- Name: cluster_events_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.cluster_events ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.cluster_events_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: cluster_labels; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.cluster_labels (
    label text NOT NULL,
    virtual_storage text DEFAULT ''::text NOT NULL,
    storage text DEFAULT ''::text NOT NULL,
    value text NOT NULL
);


--
-- Name: TABLE cluster_labels; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.cluster_labels IS 'The name of the cluster, the zones of its nodes, and the preferred zone.';


--
-- Name: decisions; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.decisions (
    id text NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    supervisor text NOT NULL,
    incarnation bigint NOT NULL,
    kind text NOT NULL,
    why text NOT NULL,
    evidence text NOT NULL
);


--
-- Name: TABLE decisions; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.decisions IS 'Elections and bulk failovers of the last 30 days, with their reasons and evidence.';


--
-- Name: deletions_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.deletions ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.deletions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: epoch_logs; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.epoch_logs (
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    log text,
    highest bigint,
    recorded_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    inventory text
);


--
-- Name: TABLE epoch_logs; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.epoch_logs IS 'The epoch log of each node, by which a node without its data is recognised.';


--
-- Name: eras; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.eras (
    era bigint NOT NULL,
    since timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    system_identifier text NOT NULL,
    timeline text NOT NULL,
    reason text NOT NULL,
    compared boolean DEFAULT true NOT NULL,
    CONSTRAINT eras_era_check CHECK (((era >= 1) AND (era <= 67108863)))
);


--
-- Name: TABLE eras; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.eras IS 'Eras of the database. An era begins when another server, timeline or backup takes its place.';


--
-- Name: node_status; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.node_status (
    id bigint NOT NULL,
    praefect_name character varying(511) NOT NULL,
    shard_name character varying(255) NOT NULL,
    node_name character varying(255) NOT NULL,
    last_contact_attempt_at timestamp with time zone,
    last_seen_active_at timestamp with time zone,
    verdict text,
    incarnation bigint,
    vote_number bigint,
    CONSTRAINT node_status_verdict_check CHECK ((verdict = ANY (ARRAY['up'::text, 'down'::text, 'none'::text, 'misconfigured'::text])))
);


--
-- Name: healthy_storages; Type: VIEW; Schema: public; Owner: -
--

CREATE VIEW public.healthy_storages AS
 SELECT ns.shard_name AS virtual_storage,
    ns.node_name AS storage
   FROM public.node_status ns
  WHERE (ns.last_seen_active_at >= (now() - '00:00:10'::interval))
  GROUP BY ns.shard_name, ns.node_name
 HAVING ((count(ns.praefect_name))::numeric >= ( SELECT ceil(((count(DISTINCT member.praefect_name))::numeric / 2.0)) AS ceil
           FROM public.node_status member
          WHERE (((member.shard_name)::text = (ns.shard_name)::text) AND (member.last_contact_attempt_at >= (now() - '00:01:00'::interval)))))
  ORDER BY ns.shard_name, ns.node_name;


--
-- Name: hello_world; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.hello_world (
    id integer
);


--
-- Name: incarnations; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.incarnations
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: SEQUENCE incarnations; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON SEQUENCE public.incarnations IS 'Numbers of registrations of supervisors.';


--
-- Name: later_migrations; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.later_migrations (
    version text NOT NULL
);


--
-- Name: TABLE later_migrations; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.later_migrations IS 'Migrations that are hidden from supervisors of the first release.';


--
-- Name: mover; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.mover (
    single boolean DEFAULT true NOT NULL,
    supervisor text NOT NULL,
    at timestamp with time zone NOT NULL,
    CONSTRAINT mover_single_check CHECK (single)
);


--
-- Name: TABLE mover; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.mover IS 'The lease of the supervisor that carries out moves. At most one row.';


--
-- Name: moves_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.moves ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.moves_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: node_status_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.node_status_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: node_status_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: -
--

ALTER SEQUENCE public.node_status_id_seq OWNED BY public.node_status.id;


--
-- Name: operations; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.operations (
    id text NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    actor text NOT NULL,
    supervisor text NOT NULL,
    request text NOT NULL,
    reason text NOT NULL,
    result text
);


--
-- Name: TABLE operations; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.operations IS 'Planned changes by operators: who, when, why, and the result.';


--
-- Name: pauses; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.pauses (
    single boolean DEFAULT true NOT NULL,
    until timestamp with time zone NOT NULL,
    actor text NOT NULL,
    reason text NOT NULL,
    CONSTRAINT pauses_single_check CHECK (single)
);


--
-- Name: TABLE pauses; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.pauses IS 'The pause of automatic failover. At most one row.';


--
-- Name: pending_facts; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.pending_facts (
    repository_id bigint NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);


--
-- Name: TABLE pending_facts; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.pending_facts IS 'Repositories whose facts version is still to be raised, because their rows were locked.';


--
-- Name: placement_settings; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.placement_settings (
    name text NOT NULL,
    value text NOT NULL
);


--
-- Name: TABLE placement_settings; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.placement_settings IS 'The settings of placement that differ from their defaults.';


--
-- Name: primary_changes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.primary_changes (
    epoch bigint NOT NULL,
    repository_id bigint NOT NULL,
    previous text,
    current text,
    decision text,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id()
);


--
-- Name: TABLE primary_changes; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.primary_changes IS 'History of the primaries of repositories, for 30 days.';


--
-- Name: primary_epochs; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.primary_epochs
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    MAXVALUE 137438953471
    CACHE 1;


--
-- Name: SEQUENCE primary_epochs; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON SEQUENCE public.primary_epochs IS 'The lower part of epochs.';


--
-- Name: replication_queue; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.replication_queue (
    id bigint NOT NULL,
    state public.replication_job_state DEFAULT 'ready'::public.replication_job_state NOT NULL,
    created_at timestamp without time zone DEFAULT timezone('UTC'::text, now()) NOT NULL,
    updated_at timestamp without time zone,
    attempt integer DEFAULT 3 NOT NULL,
    lock_id text,
    job jsonb,
    meta jsonb
);


--
-- Name: replication_queue_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.replication_queue_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: replication_queue_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: -
--

ALTER SEQUENCE public.replication_queue_id_seq OWNED BY public.replication_queue.id;


--
-- Name: replication_queue_job_lock; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.replication_queue_job_lock (
    job_id bigint NOT NULL,
    lock_id text NOT NULL,
    triggered_at timestamp without time zone DEFAULT timezone('UTC'::text, now()) NOT NULL
);


--
-- Name: replication_queue_lock; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.replication_queue_lock (
    id text NOT NULL,
    acquired boolean DEFAULT false NOT NULL
);


--
-- Name: replications; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.replications (
    id bigint NOT NULL,
    repository_id bigint NOT NULL,
    virtual_storage text NOT NULL,
    target text NOT NULL,
    copies bigint NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    supervisor text,
    incarnation bigint,
    source text,
    job bigint,
    free_at timestamp with time zone,
    error text,
    set_at timestamp with time zone,
    tries integer DEFAULT 0 NOT NULL,
    first_try timestamp with time zone
);


--
-- Name: TABLE replications; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.replications IS 'The queue of replicas that need data.';


--
-- Name: replications_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.replications ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.replications_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: repositories_repository_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.repositories_repository_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: repositories_repository_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: -
--

ALTER SEQUENCE public.repositories_repository_id_seq OWNED BY public.repositories.repository_id;


--
-- Name: repository_assignments; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.repository_assignments (
    virtual_storage text NOT NULL,
    relative_path text NOT NULL,
    storage text NOT NULL,
    repository_id bigint NOT NULL
);


--
-- Name: repository_changes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.repository_changes (
    id bigint NOT NULL,
    ids bigint[],
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL
);


--
-- Name: TABLE repository_changes; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.repository_changes IS 'Repositories with changed replicas, for an hour: supervisors count only these again.';


--
-- Name: repository_changes_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.repository_changes ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.repository_changes_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: storage_repositories; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.storage_repositories (
    virtual_storage text NOT NULL,
    relative_path text NOT NULL,
    storage text NOT NULL,
    generation bigint NOT NULL,
    repository_id bigint NOT NULL,
    verified_at timestamp with time zone,
    verification_leased_until timestamp with time zone
);


--
-- Name: repository_generations; Type: VIEW; Schema: public; Owner: -
--

CREATE VIEW public.repository_generations AS
 SELECT storage_repositories.virtual_storage,
    storage_repositories.relative_path,
    max(storage_repositories.generation) AS generation
   FROM public.storage_repositories
  GROUP BY storage_repositories.virtual_storage, storage_repositories.relative_path;


--
-- Name: schema_migrations; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.schema_migrations (
    id text NOT NULL,
    applied_at timestamp with time zone
);


--
-- Name: settings; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.settings (
    one boolean DEFAULT true NOT NULL,
    cluster_id text NOT NULL,
    revision bigint DEFAULT 1 NOT NULL,
    profile text NOT NULL,
    policy text NOT NULL,
    expected_supervisors bigint,
    voter_ttl_ms bigint NOT NULL,
    vote_ttl_ms bigint NOT NULL,
    decision_ttl_ms bigint NOT NULL,
    without_candidate text NOT NULL,
    praefect_notifications boolean NOT NULL,
    CONSTRAINT settings_one_check CHECK (one)
);


--
-- Name: TABLE settings; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.settings IS 'Settings that all supervisors share, and the id of the cluster. One row.';


--
-- Name: shard_changes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.shard_changes (
    epoch bigint NOT NULL,
    virtual_storage text NOT NULL,
    previous text,
    current text,
    decision text,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);


--
-- Name: TABLE shard_changes; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.shard_changes IS 'History of the primaries of virtual storages, for 30 days.';


--
-- Name: shard_primaries; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.shard_primaries (
    id bigint NOT NULL,
    shard_name character varying(255) NOT NULL,
    node_name character varying(255) NOT NULL,
    elected_by_praefect character varying(255) NOT NULL,
    elected_at timestamp with time zone NOT NULL,
    read_only boolean DEFAULT false NOT NULL,
    demoted boolean DEFAULT false NOT NULL,
    previous_writable_primary text,
    epoch bigint
);


--
-- Name: shard_primaries_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

CREATE SEQUENCE public.shard_primaries_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;


--
-- Name: shard_primaries_id_seq; Type: SEQUENCE OWNED BY; Schema: public; Owner: -
--

ALTER SEQUENCE public.shard_primaries_id_seq OWNED BY public.shard_primaries.id;


--
-- Name: storage_cleanups; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.storage_cleanups (
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    last_run timestamp without time zone,
    triggered_at timestamp without time zone
);


--
-- Name: storages; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.storages (
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    priority integer DEFAULT 100 NOT NULL,
    draining boolean DEFAULT false NOT NULL,
    penalty_until timestamp with time zone,
    penalty_reason text,
    penalised_at timestamp with time zone,
    draining_until timestamp with time zone
);


--
-- Name: TABLE storages; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.storages IS 'Priority, drain and penalty of a storage. A storage without a row has priority 100.';


--
-- Name: stored_nodes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.stored_nodes (
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    address text,
    state text NOT NULL
);


--
-- Name: TABLE stored_nodes; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.stored_nodes IS 'Nodes that operators have added, decommissioned or removed without a configuration file.';


--
-- Name: valid_primaries; Type: VIEW; Schema: public; Owner: -
--

CREATE VIEW public.valid_primaries AS
 SELECT candidates.repository_id,
    candidates.virtual_storage,
    candidates.relative_path,
    candidates.storage
   FROM ( SELECT r.repository_id,
            r.virtual_storage,
            r.relative_path,
            sr.storage,
            (ra.storage IS NOT NULL) AS assigned,
            bool_and((ra.storage IS NULL)) OVER (PARTITION BY r.repository_id) AS nobody_assigned
           FROM (((public.repositories r
             JOIN public.storage_repositories sr ON (((sr.repository_id = r.repository_id) AND (sr.generation = r.generation))))
             JOIN public.healthy_storages hs ON ((((hs.virtual_storage)::text = r.virtual_storage) AND ((hs.storage)::text = sr.storage))))
             LEFT JOIN public.repository_assignments ra ON (((ra.repository_id = r.repository_id) AND (ra.storage = sr.storage))))
          WHERE (NOT (EXISTS ( SELECT
                   FROM public.replication_queue rq
                  WHERE ((rq.state <> ALL (ARRAY['completed'::public.replication_job_state, 'dead'::public.replication_job_state, 'cancelled'::public.replication_job_state])) AND ((rq.job ->> 'change'::text) = 'delete_replica'::text) AND (((rq.job ->> 'repository_id'::text))::bigint = r.repository_id) AND ((rq.job ->> 'target_node_storage'::text) = sr.storage)))))) candidates
  WHERE (candidates.assigned OR candidates.nobody_assigned);


--
-- Name: virtual_storages; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.virtual_storages (
    virtual_storage text NOT NULL,
    repositories_imported boolean DEFAULT false NOT NULL
);


--
-- Name: vote_reasons; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.vote_reasons (
    supervisor text NOT NULL,
    incarnation bigint NOT NULL,
    virtual_storage text NOT NULL,
    storage text NOT NULL,
    reason text NOT NULL
);


--
-- Name: TABLE vote_reasons; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.vote_reasons IS 'Why a supervisor does not vote a node up, for operators.';


--
-- Name: write_demands; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.write_demands (
    supervisor text NOT NULL,
    quorums text NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    stalls text,
    stalls_at timestamp with time zone
);


--
-- Name: TABLE write_demands; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON TABLE public.write_demands IS 'The write quorums that reports assume: those of routers, and the setting for a cluster without any.';


--
-- Name: node_status id; Type: DEFAULT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.node_status ALTER COLUMN id SET DEFAULT nextval('public.node_status_id_seq'::regclass);


--
-- Name: replication_queue id; Type: DEFAULT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replication_queue ALTER COLUMN id SET DEFAULT nextval('public.replication_queue_id_seq'::regclass);


--
-- Name: repositories repository_id; Type: DEFAULT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.repositories ALTER COLUMN repository_id SET DEFAULT nextval('public.repositories_repository_id_seq'::regclass);


--
-- Name: shard_primaries id; Type: DEFAULT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.shard_primaries ALTER COLUMN id SET DEFAULT nextval('public.shard_primaries_id_seq'::regclass);


--
-- Data for Name: __diesel_schema_migrations; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.__diesel_schema_migrations VALUES ('20261123000001', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261123000002', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261123000003', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261124000004', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261124000005', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261124000006', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261124000007', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261125000008', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000009', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000010', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000011', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000012', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000013', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000014', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000016', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000017', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000018', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000019', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000020', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261218000021', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261223000023', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261223000024', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261223000025', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261224000026', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261224000027', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261224000028', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261225000029', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261226000030', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261226000031', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261227000032', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261228000033', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261230000034', '2027-01-01 06:14:28.185394');
INSERT INTO public.__diesel_schema_migrations VALUES ('20261230000035', '2027-01-01 06:14:28.185394');


--
-- Data for Name: changes; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (1, 'votes', 's1', '2027-01-01 06:14:29.228869+00', '763', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (2, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/project.git", "repository" : 1}', '2027-01-01 06:14:29.332143+00', '765', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (3, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/project.git", "repository" : 1}', '2027-01-01 06:14:29.340086+00', '765', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (4, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/project.git", "repository" : 1}', '2027-01-01 06:14:29.388479+00', '767', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (5, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/Ünïcode name.git", "repository" : 2}', '2027-01-01 06:14:29.425697+00', '771', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (6, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/Ünïcode name.git", "repository" : 2}', '2027-01-01 06:14:29.484373+00', '773', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (7, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/behind.git", "repository" : 3}', '2027-01-01 06:14:29.582882+00', '778', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (8, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/behind.git", "repository" : 3}', '2027-01-01 06:14:29.595871+00', '780', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (9, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/marked.git", "repository" : 4}', '2027-01-01 06:14:29.632732+00', '786', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (10, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/marked.git", "repository" : 4}', '2027-01-01 06:14:29.645234+00', '788', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (11, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/gone.git", "repository" : 5}', '2027-01-01 06:14:29.678947+00', '795', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (12, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/gone.git", "repository" : 5}', '2027-01-01 06:14:29.688905+00', '797', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (13, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/renamed.git", "repository" : 6}', '2027-01-01 06:14:29.749815+00', '805', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (14, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/renamed.git", "repository" : 6}', '2027-01-01 06:14:29.757632+00', '807', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (15, 'elected', '{"virtual_storage" : "default", "relative_path" : "group/Ünïcode name.git", "repository" : 2}', '2027-01-01 06:14:29.801521+00', '816', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (16, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/behind.git", "repository" : 3}', '2027-01-01 06:14:29.820449+00', '819', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (17, 'primaries', '{"virtual_storage" : "default", "relative_path" : "group/gone.git", "repository" : 5}', '2027-01-01 06:14:29.840958+00', '822', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (18, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/gone.git", "repository" : 5}', '2027-01-01 06:14:29.848963+00', '822', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (19, 'primaries', '{"virtual_storage" : "default", "relative_path" : "group/new name.git", "repository" : 6}', '2027-01-01 06:14:29.861773+00', '824', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (20, 'primaries', '{"virtual_storage" : "default", "relative_path" : "group/renamed.git", "repository" : 6}', '2027-01-01 06:14:29.861873+00', '824', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (21, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/new name.git", "repository" : 6}', '2027-01-01 06:14:29.862981+00', '824', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (22, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/renamed.git", "repository" : 6}', '2027-01-01 06:14:29.863079+00', '824', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (23, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/new name.git", "repository" : 6}', '2027-01-01 06:14:29.868417+00', '824', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (24, 'replicas', '{"virtual_storage" : "default", "relative_path" : "group/renamed.git", "repository" : 6}', '2027-01-01 06:14:29.868489+00', '824', true);
INSERT INTO public.changes OVERRIDING SYSTEM VALUE VALUES (25, 'primaries', '{"virtual_storage" : "default"}', '2027-01-01 06:14:29.879575+00', '827', true);


--
-- Data for Name: cluster_events; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: cluster_labels; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: decisions; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.decisions VALUES ('83c08098-2954-474c-8f05-a33abb1b43d5', '2027-01-01 06:14:29.389154+00', 's1', 1, 'elect', 'none_recorded', '{}');
INSERT INTO public.decisions VALUES ('c98973d9-1d01-47e5-9f17-ccbc822be10c', '2027-01-01 06:14:29.484702+00', 's1', 1, 'elect', 'none_recorded', '{}');
INSERT INTO public.decisions VALUES ('792910e8-c6d1-4f59-a396-143e56d43996', '2027-01-01 06:14:29.595998+00', 's1', 1, 'elect', 'none_recorded', '{}');
INSERT INTO public.decisions VALUES ('5d348bb1-2a75-4594-af67-9e88f53b20ac', '2027-01-01 06:14:29.645398+00', 's1', 1, 'elect', 'none_recorded', '{}');
INSERT INTO public.decisions VALUES ('c5ef383b-12a9-4cdc-a663-7253d831d22c', '2027-01-01 06:14:29.689099+00', 's1', 1, 'elect', 'none_recorded', '{}');
INSERT INTO public.decisions VALUES ('f120f96d-1f73-4817-a96d-66f049f431d4', '2027-01-01 06:14:29.757769+00', 's1', 1, 'elect', 'none_recorded', '{}');
INSERT INTO public.decisions VALUES ('d7bc4899-a0d7-4bbb-b621-be06c46b570e', '2027-01-01 06:14:29.801628+00', 's1', 1, 'elect', 'none_recorded', '{}');


--
-- Data for Name: deletions; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: epoch_logs; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: eras; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.eras VALUES (1, '2027-01-01 06:14:29.195341+00', '7725718735807899676', '00000001', 'the first start', true);


--
-- Data for Name: hello_world; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: later_migrations; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: mover; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: moves; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: node_status; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.node_status VALUES (1, 's1', 'default', 'g1', NULL, NULL, 'none', 1, NULL);
INSERT INTO public.node_status VALUES (2, 's1', 'default', 'g2', NULL, NULL, 'none', 1, NULL);
INSERT INTO public.node_status VALUES (3, 's1', 'default', 'g3', NULL, NULL, 'none', 1, NULL);


--
-- Data for Name: operations; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: pauses; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: pending_facts; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: placement_settings; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: primary_changes; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.primary_changes VALUES (137438953473, 1, NULL, 'g2', '83c08098-2954-474c-8f05-a33abb1b43d5', '2027-01-01 06:14:29.388633+00', '767');
INSERT INTO public.primary_changes VALUES (137438953474, 2, NULL, 'g1', 'c98973d9-1d01-47e5-9f17-ccbc822be10c', '2027-01-01 06:14:29.484638+00', '773');
INSERT INTO public.primary_changes VALUES (137438953475, 3, NULL, 'g2', '792910e8-c6d1-4f59-a396-143e56d43996', '2027-01-01 06:14:29.595957+00', '780');
INSERT INTO public.primary_changes VALUES (137438953476, 4, NULL, 'g1', '5d348bb1-2a75-4594-af67-9e88f53b20ac', '2027-01-01 06:14:29.645352+00', '788');
INSERT INTO public.primary_changes VALUES (137438953477, 5, NULL, 'g2', 'c5ef383b-12a9-4cdc-a663-7253d831d22c', '2027-01-01 06:14:29.689052+00', '797');
INSERT INTO public.primary_changes VALUES (137438953478, 6, NULL, 'g1', 'f120f96d-1f73-4817-a96d-66f049f431d4', '2027-01-01 06:14:29.757714+00', '807');
INSERT INTO public.primary_changes VALUES (137438953479, 2, 'g1', 'g3', 'd7bc4899-a0d7-4bbb-b621-be06c46b570e', '2027-01-01 06:14:29.801592+00', '816');
INSERT INTO public.primary_changes VALUES (137438953480, 5, 'g2', NULL, NULL, '2027-01-01 06:14:29.841928+00', '822');


--
-- Data for Name: replication_queue; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.replication_queue VALUES (1, 'ready', '2027-01-01 06:14:29.82573', NULL, 3, 'default|g3|group/marked.git', '{"change": "delete_replica", "params": null, "replica_path": "group/marked.git", "relative_path": "group/marked.git", "repository_id": 4, "virtual_storage": "default", "source_node_storage": "", "target_node_storage": "g3"}', NULL);


--
-- Data for Name: replication_queue_job_lock; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: replication_queue_lock; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.replication_queue_lock VALUES ('default|g3|group/marked.git', false);


--
-- Data for Name: replications; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: repositories; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.repositories VALUES ('default', 'group/project.git', 1, 'g2', 1, 'group/project.git', 137438953473, 1798784069287284);
INSERT INTO public.repositories VALUES ('default', 'group/Ünïcode name.git', 2, 'g3', 2, 'group/Ünïcode name.git', 137438953479, 1798784069423447);
INSERT INTO public.repositories VALUES ('default', 'group/behind.git', 3, 'g2', 3, 'group/behind.git', 137438953475, 1798784069555067);
INSERT INTO public.repositories VALUES ('default', 'group/marked.git', 4, 'g1', 4, 'group/marked.git', 137438953476, 1798784069630930);
INSERT INTO public.repositories VALUES ('default', 'group/new name.git', 6, 'g1', 6, 'group/renamed.git', 137438953478, 1798784069746700);


--
-- Data for Name: repository_assignments; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.repository_assignments VALUES ('default', 'group/project.git', 'g2', 1);
INSERT INTO public.repository_assignments VALUES ('default', 'group/project.git', 'g1', 1);


--
-- Data for Name: repository_changes; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (1, '{1}', '2027-01-01 06:14:29.298367+00', '765');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (2, '{1}', '2027-01-01 06:14:29.329978+00', '765');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (3, '{1}', '2027-01-01 06:14:29.339803+00', '765');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (4, '{2}', '2027-01-01 06:14:29.423744+00', '771');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (5, '{2}', '2027-01-01 06:14:29.425463+00', '771');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (6, '{3}', '2027-01-01 06:14:29.556775+00', '778');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (7, '{3}', '2027-01-01 06:14:29.581372+00', '778');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (8, '{4}', '2027-01-01 06:14:29.63126+00', '786');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (9, '{4}', '2027-01-01 06:14:29.63251+00', '786');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (10, '{5}', '2027-01-01 06:14:29.676819+00', '795');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (11, '{5}', '2027-01-01 06:14:29.678705+00', '795');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (12, '{6}', '2027-01-01 06:14:29.747026+00', '805');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (13, '{6}', '2027-01-01 06:14:29.748873+00', '805');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (14, '{3}', '2027-01-01 06:14:29.820011+00', '819');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (15, '{4}', '2027-01-01 06:14:29.830724+00', '821');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (16, '{5}', '2027-01-01 06:14:29.840673+00', '822');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (17, '{5}', '2027-01-01 06:14:29.848742+00', '822');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (18, '{6}', '2027-01-01 06:14:29.859064+00', '824');
INSERT INTO public.repository_changes OVERRIDING SYSTEM VALUE VALUES (19, '{6}', '2027-01-01 06:14:29.867915+00', '824');


--
-- Data for Name: schema_migrations; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: settings; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.settings VALUES (true, 'e3a55de2-7abd-4e01-868f-3e110ea4cfd2', 1, 'default', 'majority', NULL, 5000, 5000, 1000, 'keep', false);


--
-- Data for Name: shard_changes; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: shard_primaries; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: storage_cleanups; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: storage_repositories; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.storage_repositories VALUES ('default', 'group/project.git', 'g1', 1, 1, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/project.git', 'g2', 1, 1, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/project.git', 'g3', 1, 1, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/Ünïcode name.git', 'g1', 2, 2, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/Ünïcode name.git', 'g2', 2, 2, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/Ünïcode name.git', 'g3', 2, 2, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/behind.git', 'g1', 3, 3, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/behind.git', 'g2', 3, 3, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/marked.git', 'g3', 4, 4, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/marked.git', 'g1', 4, 4, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/marked.git', 'g2', 4, 4, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/behind.git', 'g3', 1, 3, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/new name.git', 'g3', 6, 6, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/new name.git', 'g1', 6, 6, NULL, NULL);
INSERT INTO public.storage_repositories VALUES ('default', 'group/new name.git', 'g2', 6, 6, NULL, NULL);


--
-- Data for Name: storages; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.storages VALUES ('default', 'g1', 50, false, NULL, NULL, NULL, NULL);
INSERT INTO public.storages VALUES ('default', 'g3', 100, false, '2027-01-01 06:14:39.885484+00', 'deposed', '2027-01-01 06:14:29.885484+00', NULL);


--
-- Data for Name: stored_nodes; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: supervisors; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.supervisors VALUES ('s1', 1, '2027-01-01 06:14:29.227006+00', NULL, '2027-01-01 06:14:29.227007+00', NULL, NULL, '0.1.5', '127.0.0.1:1', '22cb67db-a7ad-4984-8679-238f03772072', 1, NULL);


--
-- Data for Name: virtual_storages; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: vote_reasons; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Data for Name: write_demands; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Name: changes_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.changes_id_seq', 25, true);


--
-- Name: cluster_events_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.cluster_events_id_seq', 1, false);


--
-- Name: deletions_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.deletions_id_seq', 1, false);


--
-- Name: incarnations; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.incarnations', 1, true);


--
-- Name: moves_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.moves_id_seq', 1, false);


--
-- Name: node_status_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.node_status_id_seq', 3, true);


--
-- Name: primary_epochs; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.primary_epochs', 8, true);


--
-- Name: replication_queue_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.replication_queue_id_seq', 1, true);


--
-- Name: replications_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.replications_id_seq', 1, false);


--
-- Name: repositories_repository_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.repositories_repository_id_seq', 6, true);


--
-- Name: repository_changes_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.repository_changes_id_seq', 19, true);


--
-- Name: shard_primaries_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.shard_primaries_id_seq', 1, false);


--
-- Name: __diesel_schema_migrations __diesel_schema_migrations_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.__diesel_schema_migrations
    ADD CONSTRAINT __diesel_schema_migrations_pkey PRIMARY KEY (version);


--
-- Name: changes changes_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.changes
    ADD CONSTRAINT changes_pkey PRIMARY KEY (id);


--
-- Name: cluster_events cluster_events_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.cluster_events
    ADD CONSTRAINT cluster_events_pkey PRIMARY KEY (id);


--
-- Name: cluster_labels cluster_labels_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.cluster_labels
    ADD CONSTRAINT cluster_labels_pkey PRIMARY KEY (label, virtual_storage, storage);


--
-- Name: decisions decisions_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.decisions
    ADD CONSTRAINT decisions_pkey PRIMARY KEY (id);


--
-- Name: deletions deletions_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.deletions
    ADD CONSTRAINT deletions_pkey PRIMARY KEY (id);


--
-- Name: deletions deletions_repository_id_storage_key; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.deletions
    ADD CONSTRAINT deletions_repository_id_storage_key UNIQUE (repository_id, storage);


--
-- Name: epoch_logs epoch_logs_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.epoch_logs
    ADD CONSTRAINT epoch_logs_pkey PRIMARY KEY (virtual_storage, storage);


--
-- Name: eras eras_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.eras
    ADD CONSTRAINT eras_pkey PRIMARY KEY (era);


--
-- Name: later_migrations later_migrations_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.later_migrations
    ADD CONSTRAINT later_migrations_pkey PRIMARY KEY (version);


--
-- Name: mover mover_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.mover
    ADD CONSTRAINT mover_pkey PRIMARY KEY (single);


--
-- Name: moves moves_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.moves
    ADD CONSTRAINT moves_pkey PRIMARY KEY (id);


--
-- Name: node_status node_status_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.node_status
    ADD CONSTRAINT node_status_pkey PRIMARY KEY (id);


--
-- Name: operations operations_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.operations
    ADD CONSTRAINT operations_pkey PRIMARY KEY (id);


--
-- Name: pauses pauses_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.pauses
    ADD CONSTRAINT pauses_pkey PRIMARY KEY (single);


--
-- Name: placement_settings placement_settings_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.placement_settings
    ADD CONSTRAINT placement_settings_pkey PRIMARY KEY (name);


--
-- Name: primary_changes primary_changes_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.primary_changes
    ADD CONSTRAINT primary_changes_pkey PRIMARY KEY (epoch);


--
-- Name: replication_queue_job_lock replication_queue_job_lock_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replication_queue_job_lock
    ADD CONSTRAINT replication_queue_job_lock_pkey PRIMARY KEY (job_id, lock_id);


--
-- Name: replication_queue_lock replication_queue_lock_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replication_queue_lock
    ADD CONSTRAINT replication_queue_lock_pkey PRIMARY KEY (id);


--
-- Name: replication_queue replication_queue_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replication_queue
    ADD CONSTRAINT replication_queue_pkey PRIMARY KEY (id);


--
-- Name: replications replications_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replications
    ADD CONSTRAINT replications_pkey PRIMARY KEY (id);


--
-- Name: replications replications_repository_id_target_key; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replications
    ADD CONSTRAINT replications_repository_id_target_key UNIQUE (repository_id, target);


--
-- Name: repositories repositories_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.repositories
    ADD CONSTRAINT repositories_pkey PRIMARY KEY (repository_id);


--
-- Name: repository_assignments repository_assignments_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.repository_assignments
    ADD CONSTRAINT repository_assignments_pkey PRIMARY KEY (virtual_storage, relative_path, storage);


--
-- Name: repository_changes repository_changes_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.repository_changes
    ADD CONSTRAINT repository_changes_pkey PRIMARY KEY (id);


--
-- Name: schema_migrations schema_migrations_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.schema_migrations
    ADD CONSTRAINT schema_migrations_pkey PRIMARY KEY (id);


--
-- Name: settings settings_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.settings
    ADD CONSTRAINT settings_pkey PRIMARY KEY (one);


--
-- Name: shard_changes shard_changes_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.shard_changes
    ADD CONSTRAINT shard_changes_pkey PRIMARY KEY (epoch);


--
-- Name: shard_primaries shard_primaries_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.shard_primaries
    ADD CONSTRAINT shard_primaries_pkey PRIMARY KEY (id);


--
-- Name: storage_cleanups storage_cleanups_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.storage_cleanups
    ADD CONSTRAINT storage_cleanups_pkey PRIMARY KEY (virtual_storage, storage);


--
-- Name: storage_repositories storage_repositories_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.storage_repositories
    ADD CONSTRAINT storage_repositories_pkey PRIMARY KEY (virtual_storage, relative_path, storage);


--
-- Name: storages storages_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.storages
    ADD CONSTRAINT storages_pkey PRIMARY KEY (virtual_storage, storage);


--
-- Name: stored_nodes stored_nodes_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.stored_nodes
    ADD CONSTRAINT stored_nodes_pkey PRIMARY KEY (virtual_storage, storage);


--
-- Name: supervisors supervisors_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.supervisors
    ADD CONSTRAINT supervisors_pkey PRIMARY KEY (name);


--
-- Name: virtual_storages virtual_storages_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.virtual_storages
    ADD CONSTRAINT virtual_storages_pkey PRIMARY KEY (virtual_storage);


--
-- Name: vote_reasons vote_reasons_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.vote_reasons
    ADD CONSTRAINT vote_reasons_pkey PRIMARY KEY (supervisor, virtual_storage, storage);


--
-- Name: write_demands write_demands_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.write_demands
    ADD CONSTRAINT write_demands_pkey PRIMARY KEY (supervisor);


--
-- Name: changes_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX changes_at ON public.changes USING btree (at);


--
-- Name: changes_xid; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX changes_xid ON public.changes USING btree (xid);


--
-- Name: cluster_events_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX cluster_events_at ON public.cluster_events USING btree (at);


--
-- Name: cluster_events_latest; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX cluster_events_latest ON public.cluster_events USING btree (kind, subject, id);


--
-- Name: decisions_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX decisions_at ON public.decisions USING btree (at);


--
-- Name: delete_replica_unique_index; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX delete_replica_unique_index ON public.replication_queue USING btree (((job ->> 'virtual_storage'::text)), ((job ->> 'relative_path'::text))) WHERE ((state <> ALL (ARRAY['completed'::public.replication_job_state, 'cancelled'::public.replication_job_state, 'dead'::public.replication_job_state])) AND ((job ->> 'change'::text) = 'delete_replica'::text));


--
-- Name: deletions_done; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX deletions_done ON public.deletions USING btree (done_at) WHERE (done_at IS NOT NULL);


--
-- Name: deletions_due; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX deletions_due ON public.deletions USING btree (virtual_storage, storage, due_at) WHERE (done_at IS NULL);


--
-- Name: deletions_of_path; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX deletions_of_path ON public.deletions USING btree (virtual_storage, relative_path) WHERE ((done_at IS NULL) AND erases);


--
-- Name: moves_of_repository; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX moves_of_repository ON public.moves USING btree (repository_id);


--
-- Name: moves_started; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX moves_started ON public.moves USING btree (repository_id) WHERE (stage <> 'waiting'::text);


--
-- Name: moves_waiting; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX moves_waiting ON public.moves USING btree (rank, id) WHERE (stage = 'waiting'::text);


--
-- Name: operations_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX operations_at ON public.operations USING btree (at);


--
-- Name: operations_of_operators; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX operations_of_operators ON public.operations USING btree (at) WHERE ((substr(request, 1, 5) <> 'repo '::text) AND (substr(request, 1, 25) <> '{"operation":{"do":"repo-'::text));


--
-- Name: pending_facts_repository; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX pending_facts_repository ON public.pending_facts USING btree (repository_id);


--
-- Name: primary_changes_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX primary_changes_at ON public.primary_changes USING btree (at);


--
-- Name: primary_changes_decision; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX primary_changes_decision ON public.primary_changes USING btree (decision);


--
-- Name: primary_changes_repository; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX primary_changes_repository ON public.primary_changes USING btree (repository_id, epoch);


--
-- Name: primary_changes_xid; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX primary_changes_xid ON public.primary_changes USING btree (xid);


--
-- Name: quorate_marks; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX quorate_marks ON public.replication_queue USING btree ((((job ->> 'repository_id'::text))::bigint), ((job ->> 'target_node_storage'::text))) WHERE ((state <> ALL (ARRAY['completed'::public.replication_job_state, 'dead'::public.replication_job_state, 'cancelled'::public.replication_job_state])) AND ((job ->> 'change'::text) = 'delete_replica'::text));


--
-- Name: replication_queue_target_index; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replication_queue_target_index ON public.replication_queue USING btree (((job ->> 'virtual_storage'::text)), ((job ->> 'relative_path'::text)), ((job ->> 'target_node_storage'::text)), ((job ->> 'change'::text))) WHERE (state <> ALL (ARRAY['completed'::public.replication_job_state, 'cancelled'::public.replication_job_state, 'dead'::public.replication_job_state]));


--
-- Name: replications_busy; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replications_busy ON public.replications USING btree (free_at) WHERE (free_at IS NOT NULL);


--
-- Name: replications_free; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replications_free ON public.replications USING btree (virtual_storage, target, copies, id DESC) WHERE (free_at IS NULL);


--
-- Name: replications_receiving; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replications_receiving ON public.replications USING btree (virtual_storage, target) WHERE (supervisor IS NOT NULL);


--
-- Name: replications_sending; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replications_sending ON public.replications USING btree (virtual_storage, source) WHERE (supervisor IS NOT NULL);


--
-- Name: replications_set; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replications_set ON public.replications USING btree (set_at) WHERE (free_at IS NOT NULL);


--
-- Name: replications_unfinished; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX replications_unfinished ON public.replications USING btree (first_try) WHERE (tries > 0);


--
-- Name: repository_assignments_new_pkey; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX repository_assignments_new_pkey ON public.repository_assignments USING btree (repository_id, storage);


--
-- Name: repository_changes_at; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX repository_changes_at ON public.repository_changes USING btree (at);


--
-- Name: repository_changes_xid; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX repository_changes_xid ON public.repository_changes USING btree (xid);


--
-- Name: repository_lookup_index; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX repository_lookup_index ON public.repositories USING btree (virtual_storage, relative_path);


--
-- Name: repository_replica_path_index; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX repository_replica_path_index ON public.repositories USING btree (replica_path, virtual_storage);


--
-- Name: shard_changes_decision; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX shard_changes_decision ON public.shard_changes USING btree (decision);


--
-- Name: shard_changes_virtual_storage; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX shard_changes_virtual_storage ON public.shard_changes USING btree (virtual_storage, epoch);


--
-- Name: shard_name_on_node_status_idx; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX shard_name_on_node_status_idx ON public.node_status USING btree (shard_name, node_name);


--
-- Name: shard_name_on_shard_primaries_idx; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX shard_name_on_shard_primaries_idx ON public.shard_primaries USING btree (shard_name);


--
-- Name: shard_node_names_on_node_status_idx; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX shard_node_names_on_node_status_idx ON public.node_status USING btree (praefect_name, shard_name, node_name);


--
-- Name: storage_repositories_new_pkey; Type: INDEX; Schema: public; Owner: -
--

CREATE UNIQUE INDEX storage_repositories_new_pkey ON public.storage_repositories USING btree (repository_id, storage);


--
-- Name: supervisors_latest_first; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX supervisors_latest_first ON public.supervisors USING btree (name, heartbeat_minute DESC NULLS LAST);


--
-- Name: verification_leases; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX verification_leases ON public.storage_repositories USING btree (verification_leased_until) WHERE (verification_leased_until IS NOT NULL);


--
-- Name: verification_queue; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX verification_queue ON public.storage_repositories USING btree (verified_at NULLS FIRST) WHERE (verification_leased_until IS NULL);


--
-- Name: virtual_target_on_replication_queue_idx; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX virtual_target_on_replication_queue_idx ON public.replication_queue USING btree (((job ->> 'virtual_storage'::text)), ((job ->> 'target_node_storage'::text)));


--
-- Name: repositories notify_on_delete; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER notify_on_delete AFTER DELETE ON public.repositories REFERENCING OLD TABLE AS old FOR EACH STATEMENT EXECUTE FUNCTION public.notify_on_change('repositories_updates');


--
-- Name: storage_repositories notify_on_delete; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER notify_on_delete AFTER DELETE ON public.storage_repositories REFERENCING OLD TABLE AS old FOR EACH STATEMENT EXECUTE FUNCTION public.notify_on_change('storage_repositories_updates');


--
-- Name: storage_repositories notify_on_insert; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER notify_on_insert AFTER INSERT ON public.storage_repositories REFERENCING NEW TABLE AS new FOR EACH STATEMENT EXECUTE FUNCTION public.notify_on_change('storage_repositories_updates');


--
-- Name: storage_repositories notify_on_update; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER notify_on_update AFTER UPDATE ON public.storage_repositories REFERENCING OLD TABLE AS old NEW TABLE AS new FOR EACH STATEMENT EXECUTE FUNCTION public.notify_on_change('storage_repositories_updates');


--
-- Name: repository_assignments quorate_assignments_deleted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_assignments_deleted AFTER DELETE ON public.repository_assignments REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_assignments_moved();


--
-- Name: repository_assignments quorate_assignments_inserted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_assignments_inserted AFTER INSERT ON public.repository_assignments REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_assignments_moved();


--
-- Name: repository_assignments quorate_assignments_truncated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_assignments_truncated AFTER TRUNCATE ON public.repository_assignments FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_all_moved();


--
-- Name: repository_assignments quorate_assignments_updated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_assignments_updated AFTER UPDATE ON public.repository_assignments REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_assignments_moved();


--
-- Name: repositories quorate_guard_inserted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_guard_inserted BEFORE INSERT ON public.repositories FOR EACH ROW EXECUTE FUNCTION public.quorate_guard_repository();


--
-- Name: shard_primaries quorate_guard_shard; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_guard_shard BEFORE INSERT OR UPDATE ON public.shard_primaries FOR EACH ROW EXECUTE FUNCTION public.quorate_guard_shard();


--
-- Name: repositories quorate_guard_updated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_guard_updated BEFORE UPDATE OF "primary", generation ON public.repositories FOR EACH ROW WHEN ((((new."primary" IS DISTINCT FROM old."primary") AND (NOT (new.primary_epoch IS DISTINCT FROM old.primary_epoch))) OR ((new.generation IS DISTINCT FROM old.generation) AND (new.facts_version = old.facts_version)))) EXECUTE FUNCTION public.quorate_guard_repository();


--
-- Name: settings quorate_keep_channels; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_keep_channels BEFORE INSERT ON public.settings FOR EACH ROW EXECUTE FUNCTION public.quorate_keep_channels();


--
-- Name: storage_repositories quorate_lock_repository; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_lock_repository BEFORE INSERT ON public.storage_repositories FOR EACH ROW WHEN ((current_setting('quorate.quiet'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.quorate_lock_repository();


--
-- Name: replication_queue quorate_marks_deleted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_marks_deleted AFTER DELETE ON public.replication_queue REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_marks_moved();


--
-- Name: replication_queue quorate_marks_inserted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_marks_inserted AFTER INSERT ON public.replication_queue REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_marks_moved();


--
-- Name: replication_queue quorate_marks_truncated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_marks_truncated AFTER TRUNCATE ON public.replication_queue FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_all_moved();


--
-- Name: replication_queue quorate_marks_updated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_marks_updated AFTER UPDATE ON public.replication_queue REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_marks_moved();


--
-- Name: pauses quorate_pause_changed; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_pause_changed AFTER INSERT OR DELETE OR UPDATE ON public.pauses FOR EACH ROW EXECUTE FUNCTION public.quorate_pause_changed();


--
-- Name: repositories quorate_primaries_deleted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_primaries_deleted AFTER DELETE ON public.repositories REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_primaries_moved();


--
-- Name: repositories quorate_primaries_ended; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_primaries_ended AFTER DELETE ON public.repositories REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_primaries_ended();


--
-- Name: repositories quorate_primaries_inserted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_primaries_inserted AFTER INSERT ON public.repositories REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_primaries_moved();


--
-- Name: storage_repositories quorate_replicas_deleted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_replicas_deleted AFTER DELETE ON public.storage_repositories REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_replicas_moved();


--
-- Name: storage_repositories quorate_replicas_inserted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_replicas_inserted AFTER INSERT ON public.storage_repositories REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_replicas_moved();


--
-- Name: storage_repositories quorate_replicas_truncated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_replicas_truncated AFTER TRUNCATE ON public.storage_repositories FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_all_moved();


--
-- Name: storage_repositories quorate_replicas_updated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_replicas_updated AFTER UPDATE ON public.storage_repositories REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_replicas_moved();


--
-- Name: repositories quorate_replications_deleted; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_replications_deleted AFTER DELETE ON public.repositories REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_replications_deleted();


--
-- Name: repositories quorate_repositories_updated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_repositories_updated AFTER UPDATE ON public.repositories REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_repositories_updated();


--
-- Name: shard_primaries quorate_shard_moved; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_shard_moved AFTER INSERT OR UPDATE ON public.shard_primaries FOR EACH ROW EXECUTE FUNCTION public.quorate_shard_moved();


--
-- Name: storages quorate_storages_moved; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_storages_moved AFTER INSERT OR DELETE OR UPDATE ON public.storages FOR EACH ROW EXECUTE FUNCTION public.quorate_storages_moved();


--
-- Name: storages quorate_storages_truncated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_storages_truncated AFTER TRUNCATE ON public.storages FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_storages_emptied();


--
-- Name: storage_repositories quorate_synced_truncated; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER quorate_synced_truncated AFTER TRUNCATE ON public.storage_repositories FOR EACH STATEMENT EXECUTE FUNCTION public.quorate_all_unsynced();


--
-- Name: replication_queue_job_lock replication_queue_job_lock_job_id_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replication_queue_job_lock
    ADD CONSTRAINT replication_queue_job_lock_job_id_fkey FOREIGN KEY (job_id) REFERENCES public.replication_queue(id);


--
-- Name: replication_queue_job_lock replication_queue_job_lock_lock_id_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.replication_queue_job_lock
    ADD CONSTRAINT replication_queue_job_lock_lock_id_fkey FOREIGN KEY (lock_id) REFERENCES public.replication_queue_lock(id);


--
-- Name: repository_assignments repository_assignments_repository_id_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.repository_assignments
    ADD CONSTRAINT repository_assignments_repository_id_fkey FOREIGN KEY (repository_id) REFERENCES public.repositories(repository_id) ON DELETE CASCADE;


--
-- Name: repository_assignments repository_assignments_virtual_storage_relative_path_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.repository_assignments
    ADD CONSTRAINT repository_assignments_virtual_storage_relative_path_fkey FOREIGN KEY (virtual_storage, relative_path) REFERENCES public.repositories(virtual_storage, relative_path) ON UPDATE CASCADE ON DELETE CASCADE;


--
-- Name: storage_repositories storage_repositories_repository_id_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.storage_repositories
    ADD CONSTRAINT storage_repositories_repository_id_fkey FOREIGN KEY (repository_id) REFERENCES public.repositories(repository_id) ON DELETE CASCADE;


--
-- Name: vote_reasons vote_reasons_supervisor_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.vote_reasons
    ADD CONSTRAINT vote_reasons_supervisor_fkey FOREIGN KEY (supervisor) REFERENCES public.supervisors(name) ON DELETE CASCADE;


--
-- PostgreSQL database dump complete
--

\unrestrict KjsC1WZgSe0MuH65APM2HCTaQCjzclZpj9tuyiKLrygkXCAmqddmZuvzIDH8qWL

