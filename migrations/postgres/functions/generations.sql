-- Generations of replicas: who has the current data.
-- `src/store/commit_rules.rs` has the same rules for SQLite and for the store in memory.

-- The rule of `src/rules/quorum.rs`.
CREATE OR REPLACE FUNCTION quorate_write_quorum(repository bigint, configured text[]) RETURNS bigint
LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_write_quorum IS 'The number of up-to-date replicas that are a majority for a write.';

-- The write needs `copies` up-to-date replicas, or the write quorum among the configured `nodes`; without both one is enough. Earlier
-- versions give only the number `configured`, and need more than half of the assigned storages, or of that number.
CREATE OR REPLACE FUNCTION quorate_write_record(
    repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer,
    nodes text[]
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_write_record IS
    'Acknowledges a write. `outdated` in the result is the highest generation of a replica that lacks it.';

CREATE OR REPLACE FUNCTION quorate_write_acknowledge(
    repository bigint, own_epoch bigint, own_primary text, acknowledged json, copies integer, configured integer
) RETURNS json LANGUAGE sql VOLATILE AS $$
    SELECT quorate_write_record(repository, own_epoch, own_primary, acknowledged, copies, configured, NULL);
$$;
COMMENT ON FUNCTION quorate_write_acknowledge IS 'Acknowledges a write for a supervisor that knows no learners.';

CREATE OR REPLACE FUNCTION quorate_generation_increment(
    repository bigint, own_epoch bigint, own_primary text, acknowledged json
) RETURNS json LANGUAGE sql VOLATILE AS $$
    SELECT quorate_write_record(repository, own_epoch, own_primary, acknowledged, NULL, NULL, NULL);
$$;
COMMENT ON FUNCTION quorate_generation_increment IS 'Acknowledges a write, however many replicas applied it.';

-- Each write is an array of the parameters of `quorate_write_record`. More than half of a repository's replicas are always a write quorum.
-- So writes count together if all replicas are up to date and have applied them, or if a repository has one write and most have, as after
-- a failover. The others count one after the other. If another transaction holds a repository for 50 ms, the writes of the others do not
-- wait for it: its own are to be repeated alone. A call without writes plans the statements for the session.
CREATE OR REPLACE FUNCTION quorate_writes_acknowledge(writes json) RETURNS json LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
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
COMMENT ON FUNCTION quorate_writes_acknowledge IS 'Acknowledges several writes.';

CREATE OR REPLACE FUNCTION quorate_generation_set(
    repository bigint, own_epoch bigint, own_primary text, place text, wanted bigint
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_generation_set IS 'Sets the generation of one replica.';

CREATE OR REPLACE FUNCTION quorate_copy_raises(held repositories, place text, copied bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    RETURN coalesce(
        (SELECT generation < copied FROM storage_repositories WHERE repository_id = held.repository_id AND storage = place),
        copied >= held.generation, true);
END $$;
COMMENT ON FUNCTION quorate_copy_raises IS
    'Whether a copy raises the generation of its replica. A learner gets no row until a copy has all writes.';

CREATE OR REPLACE FUNCTION quorate_copy_record(
    repository bigint, own_epoch bigint, own_primary text, place text, copied bigint
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_copy_record IS 'Raises the generation of one replica after a copy. Never lowers it.';
