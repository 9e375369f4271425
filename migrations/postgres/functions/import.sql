-- Many repositories at once.

-- Each entry is an array of path, primary, replicas, assigned storages and, if it differs, the path on disk; no path is in it twice. For
-- each entry the answer has an array of id, whether it is new, epoch, and for known ones the recorded replicas. Triggers are off: no
-- supervisor caches a repository that did not exist.
CREATE OR REPLACE FUNCTION quorate_repositories_add(storage_of text, entries json) RETURNS json LANGUAGE plpgsql VOLATILE AS $$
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
COMMENT ON FUNCTION quorate_repositories_add IS 'Creates repositories that do not exist yet.';
