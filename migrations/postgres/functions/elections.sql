-- Elections. `src/store/commit_rules.rs` has the same rules for SQLite and for the store in memory.

-- Called while the repository is locked.
CREATE OR REPLACE FUNCTION quorate_may_commit(seen_era bigint, seen_at bigint, proposer text, own bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_may_commit IS
    'Whether a decision may be committed: the era is unchanged, the facts are young, and the proposer is registered, live and not recused.';

-- Every commit asks this, so that a supervisor that has not heard of the pause cannot elect either.
CREATE OR REPLACE FUNCTION quorate_may_elect(reason text) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    RETURN reason IN ('none_recorded', 'unassigned', 'never_primary', 'draining', 'switchover', 'balance')
        OR NOT EXISTS (SELECT FROM pauses WHERE until > clock_timestamp());
END $$;
COMMENT ON FUNCTION quorate_may_elect IS
    'Whether a primary may be changed for this reason: during a pause only planned changes and first elections may be made.';

CREATE OR REPLACE FUNCTION quorate_try_lock(ids bigint[]) RETURNS boolean LANGUAGE plpgsql VOLATILE SET lock_timeout = '50ms' AS $$ BEGIN
    PERFORM FROM repositories WHERE repository_id = ANY (ids) ORDER BY repository_id FOR NO KEY UPDATE;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;
COMMENT ON FUNCTION quorate_try_lock IS 'Locks all of these repositories, or none if another transaction holds one for 50 ms.';

-- Each proposal is an object with the parameters of `quorate_primary_cas`. A call without proposals plans all statements for the session.
CREATE OR REPLACE FUNCTION quorate_primaries_cas(proposals jsonb) RETURNS json LANGUAGE plpgsql VOLATILE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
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
COMMENT ON FUNCTION quorate_primaries_cas IS
    'Elects or demotes the primary of each repository whose facts are unchanged. Returns no results if a repository stays locked.';

CREATE OR REPLACE FUNCTION quorate_primary_cas(
    proposed text, repository bigint, seen_epoch bigint, seen_era bigint, seen_facts bigint, seen_at bigint,
    elected text, proposer text, own bigint, reason text, votes_and_candidates text
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_primary_cas IS '`quorate_primaries_cas` for one repository, whose lock it waits for.';

CREATE OR REPLACE FUNCTION quorate_warm_up() RETURNS json LANGUAGE plpgsql VOLATILE AS $$ BEGIN
    PERFORM quorate_may_commit(0, 0, '', 0), quorate_may_elect(''), quorate_is_within(now(), 0), quorate_key('', '', 0),
        quorate_announce_keys('votes', '{}');
    RETURN '{}';
END $$;
COMMENT ON FUNCTION quorate_warm_up IS 'Changes nothing. Compiles functions that a failover needs, and a write without rows does not reach.';

-- One supervisor at a time does this in a virtual storage. It waits neither for another supervisor nor for locked repositories.
CREATE OR REPLACE FUNCTION quorate_settle_cas(
    proposed text, storage_of text, led_by text, seen_era bigint, seen_at bigint, proposer text, own bigint, reason text,
    votes_and_counts text, wanted json
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_settle_cas IS 'Bulk failover: as `quorate_primary_cas`, for many repositories of one failed primary.';

-- One primary for a whole virtual storage, in Praefect's table `shard_primaries`.

CREATE OR REPLACE FUNCTION quorate_guard_shard() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'INSERT' THEN
        NEW.epoch := coalesce(NEW.epoch, quorate_next_epoch());
    ELSIF (NEW.node_name, NEW.demoted) IS DISTINCT FROM (OLD.node_name, OLD.demoted)
          AND NEW.epoch IS NOT DISTINCT FROM OLD.epoch THEN
        NEW.epoch := quorate_next_epoch();
    END IF;
    RETURN NEW;
END $$;
COMMENT ON FUNCTION quorate_guard_shard IS 'Trigger: gives an epoch to a primary that was changed without one, as by a Praefect.';
CREATE OR REPLACE TRIGGER quorate_guard_shard BEFORE INSERT OR UPDATE ON shard_primaries
    FOR EACH ROW EXECUTE FUNCTION quorate_guard_shard();

CREATE OR REPLACE FUNCTION quorate_shard_moved() RETURNS trigger LANGUAGE plpgsql AS $$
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
COMMENT ON FUNCTION quorate_shard_moved IS 'Trigger: history and notification of a changed primary.';
CREATE OR REPLACE TRIGGER quorate_shard_moved AFTER INSERT OR UPDATE ON shard_primaries
    FOR EACH ROW EXECUTE FUNCTION quorate_shard_moved();

CREATE OR REPLACE FUNCTION quorate_shard_cas(
    proposed text, shard text, seen_epoch bigint, seen_era bigint, seen_at bigint,
    elected text, proposer text, own bigint, reason text, votes_and_candidates text
) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_shard_cas IS 'Elects or demotes the primary of a virtual storage if it is unchanged.';
