-- What a worker asks while its queues are empty. consumer/quiet_queues.py and consumer/doze.py have the rules.
-- enqueueing.sql explains the SET clauses.

-- Those of a worker's queues, apart from `skipped`, that may have got a ready, delayed or parked job since the snapshot
-- `seen`. Without a valid snapshot, all that have such a job. NULL if the worker has no row.
CREATE FUNCTION dibs_stirred(me bigint, skipped text[], seen text) RETURNS text[] LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_memoize = off SET jit = off AS $$
DECLARE
    since xid8 := CASE WHEN pg_snapshot_xmax(seen::pg_snapshot) <= pg_snapshot_xmax(pg_current_snapshot())
                       THEN dibs_gate_since(seen) ELSE '0' END;
    asked text[] := (
        SELECT ARRAY(SELECT json_array_elements_text(queues::json) EXCEPT SELECT unnest(skipped))
        FROM dibs_workers WHERE id = me);
BEGIN
    RETURN CASE WHEN asked IS NOT NULL THEN ARRAY(
        SELECT name FROM unnest(asked) AS name WHERE coalesce(
            -- One search for all lanes passes over the index entries of past jobs, which an old snapshot keeps.
            CASE WHEN cardinality(asked) > 16 THEN (
                SELECT true FROM dibs_states WHERE state = 0 AND queue = name AND xid >= since ORDER BY lane DESC LIMIT 1)
            ELSE (
                SELECT true FROM generate_series(19, 0, -1) AS wanted, LATERAL (
                    SELECT FROM dibs_states WHERE state = 0 AND queue = name AND lane = wanted AND xid >= since
                    ORDER BY xid LIMIT 1) AS first
                LIMIT 1) END,
            (SELECT true FROM dibs_states WHERE state = 1 AND queue = name AND xid >= since
             ORDER BY xid LIMIT 1),
            (SELECT true FROM dibs_waiting WHERE of_queue = name AND xid >= since ORDER BY xid LIMIT 1))) END;
END $$;

-- The fields of `doze._Pulse` as JSON. Its work does not grow with the number of workers. A worker's flag is the
-- advisory lock whose key is the complement of its connection's. Only a worker that `listens` may rely on one.
CREATE FUNCTION dibs_pulse(
    me bigint, seen text, last_ms bigint, now_ms bigint, soon_ms bigint, prefix text, watchers integer, flag bigint,
    listens boolean)
RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    ring bigint[] := ARRAY(
        (SELECT id FROM dibs_workers WHERE id > me ORDER BY id)
        UNION ALL (SELECT id FROM dibs_workers WHERE id < me ORDER BY id) LIMIT 16);
BEGIN
    RETURN (SELECT to_json(ARRAY[
        to_json(pg_current_snapshot()::text),
        to_json(CASE WHEN seen IS NULL THEN true ELSE dibs_stirred(me, '{}', seen) IS DISTINCT FROM '{}' END),
        to_json(coalesce(
            (SELECT true FROM dibs_schedules WHERE namespace = prefix AND wake <= soon_ms ORDER BY wake LIMIT 1),
            (SELECT true FROM dibs_schedules WHERE namespace = prefix AND rewind > now_ms ORDER BY rewind LIMIT 1),
            (SELECT true FROM unnest('{4, 5}'::smallint[]) AS wanted, LATERAL (
                SELECT FROM dibs_finished WHERE state = wanted AND ended + keep >= last_ms AND ended + keep < now_ms
                ORDER BY ended + keep LIMIT 1) AS first LIMIT 1),
            (SELECT true FROM dibs_cancel_backlog ORDER BY flow LIMIT 1),
            CASE WHEN ring <> '{}' THEN (SELECT true FROM dibs_suspects(me, true, false, watchers) LIMIT 1) END,
            false)),
        to_json(hashtext(ARRAY(
            SELECT (other, (SELECT revision FROM dibs_catalogs WHERE worker = other))::text
            FROM unnest(ring) AS other)::text)),
        to_json(EXISTS (
            SELECT FROM unnest(ring[1 : watchers]) AS other, dibs_session(other) AS its
            WHERE its.lock IS NOT NULL AND (NOT listens OR pg_try_advisory_xact_lock_shared(~its.lock)))),
        to_json(coalesce(pg_try_advisory_lock(flag), false))]));
END $$;
