-- Values that other functions use.
-- Functions that read or write are in PL/pgSQL: one in SQL that cannot be inlined is planned again by each statement.

CREATE OR REPLACE FUNCTION quorate_micros(span interval) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT (extract(epoch FROM span) * 1000000)::bigint
$$;
COMMENT ON FUNCTION quorate_micros(span interval) IS 'Microseconds of an interval.';

CREATE OR REPLACE FUNCTION quorate_micros(moment timestamptz) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT (extract(epoch FROM moment) * 1000000)::bigint
$$;
COMMENT ON FUNCTION quorate_micros(moment timestamp with time zone) IS 'Microseconds since 1970.';

CREATE OR REPLACE FUNCTION quorate_age(stamp timestamptz) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT quorate_micros(statement_timestamp() - CASE WHEN isfinite(stamp) THEN stamp END)
$$;
COMMENT ON FUNCTION quorate_age IS
    'Age of a time stamp in microseconds, at the start of the statement. NULL if it is infinite, which only other writers store.';

CREATE OR REPLACE FUNCTION quorate_is_within(stamp timestamptz, limit_ms bigint) RETURNS boolean LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    age interval := clock_timestamp() - stamp;
BEGIN
    RETURN coalesce(age < limit_ms * interval '1 millisecond' AND age >= interval '-1 second', false);
END $$;
COMMENT ON FUNCTION quorate_is_within IS 'Whether a time stamp is younger than this, and at most a second in the future.';

CREATE OR REPLACE FUNCTION quorate_key(storage_of text, path text, id bigint) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    whole text := json_build_object('virtual_storage', storage_of, 'relative_path', path, 'repository', id);
BEGIN
    RETURN CASE WHEN octet_length(whole) <= 7000 THEN whole ELSE json_build_object('virtual_storage', storage_of)::text END;
END $$;
COMMENT ON FUNCTION quorate_key IS
    'The key of a repository in the change feed. A path that is too long for a notification is left out: listeners then read the whole virtual storage again.';

CREATE OR REPLACE FUNCTION quorate_refused(why text) RETURNS json LANGUAGE sql IMMUTABLE AS $$
    SELECT json_build_object('outcome', 'refused', 'why', why)
$$;
COMMENT ON FUNCTION quorate_refused IS 'The result of a write that was refused.';
