-- Rates and pauses. tables/rate_table.py calls these functions, and brokers/rates.py has the formulas.

CREATE TYPE dibs_rate AS (limit_key text, idle_at bigint, noted_at bigint, free_at_us bigint, paused_until bigint);

CREATE FUNCTION dibs_read_rates(wanted text[]) RETURNS SETOF dibs_rate LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY SELECT limit_key, idle_at, noted_at, free_at_us, paused_until FROM dibs_rates WHERE limit_key = ANY (wanted);
END $$;

-- Locks these keys for the transaction, and waits for them. All keys share 1,024 locks.
CREATE FUNCTION dibs_await_keys(wanted text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    bucket integer;
BEGIN
    FOR bucket IN SELECT DISTINCT hashtext(key) & 1023 FROM unnest(wanted) AS key ORDER BY 1 LOOP
        PERFORM pg_advisory_xact_lock('dibs_waiting'::regclass::integer, bucket);
    END LOOP;
END $$;

-- Deletes the rate states of these keys, and lets the timers of these lines run out.
CREATE FUNCTION dibs_forget_rates(keys text[], lines text[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    PERFORM dibs_await_keys(keys);
    DELETE FROM dibs_rates WHERE limit_key = ANY (keys);
    PERFORM dibs_set_timers(lines, array_fill(0::bigint, ARRAY[cardinality(lines)]), 0);
END $$;

-- The scan goes backwards, so it meets the dead rows of earlier prunings last.
CREATE FUNCTION dibs_has_idle_rates(moment bigint) RETURNS boolean LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN (SELECT true FROM dibs_rates WHERE idle_at <= moment ORDER BY idle_at DESC LIMIT 1) IS NOT NULL;
END $$;

-- Deletes at most `most` idle rate states, and returns their number. Timers need no pruning: a worker of their queue reads
-- them even if no job is parked, and deletes those of empty lines.
CREATE FUNCTION dibs_prune_rates(moment bigint, most integer, OUT pruned integer) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    DELETE FROM dibs_rates WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM dibs_rates WHERE idle_at <= moment ORDER BY idle_at DESC LIMIT most FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS pruned = ROW_COUNT;
END $$;

-- One statement decides. If it sees a timer, it also sees the jobs that came with it, so no job is left without one.
CREATE FUNCTION dibs_set_timers(lines text[], wakes bigint[], moment bigint) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    WITH replaced AS (
        DELETE FROM dibs_timers WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM dibs_timers WHERE line = ANY (lines) FOR UPDATE SKIP LOCKED)))
    INSERT INTO dibs_timers (line, of_queue, wake, since)
    SELECT given.line, name, given.wake, moment
    FROM unnest(lines, wakes) AS given (line, wake), unnest(ARRAY(SELECT name FROM dibs_blocked_queues ORDER BY name)) AS name
    WHERE (SELECT rank FROM dibs_waiting WHERE of_queue = name AND line = given.line ORDER BY rank LIMIT 1) IS NOT NULL;
END $$;

-- The first timer of a queue, and when its last one was set. `known` was the first before the transaction `news`.
CREATE FUNCTION dibs_read_timers(q text, known bigint, news xid8) RETURNS json LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    first bigint := least(known, (
        SELECT min(wake) FROM (SELECT wake FROM dibs_timers WHERE of_queue = q AND xid >= news ORDER BY xid) AS newer));
BEGIN
    RETURN (
        SELECT json_build_array(wake, (SELECT since FROM dibs_timers WHERE of_queue = q ORDER BY since DESC LIMIT 1))
        FROM dibs_timers WHERE of_queue = q AND wake >= first ORDER BY wake LIMIT 1);
END $$;

CREATE FUNCTION dibs_next_wake(q text, moment bigint) RETURNS bigint LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN (SELECT wake FROM dibs_timers WHERE of_queue = q AND wake > moment ORDER BY wake LIMIT 1);
END $$;

-- The lines whose timers ran out from `start` to `moment`, or were set after `future`. Each has the first `of_key`
-- jobs of each priority, as [line, [[rank, jobs], …]].
CREATE FUNCTION dibs_woken_lines(q text, start bigint, moment bigint, future bigint, most integer, of_key integer)
RETURNS json LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    woken text[] :=
        ARRAY(SELECT line FROM dibs_timers WHERE of_queue = q AND wake BETWEEN start AND moment ORDER BY wake LIMIT most)
        || ARRAY(SELECT line FROM dibs_timers WHERE of_queue = q AND since > future ORDER BY since LIMIT most);
BEGIN
    RETURN to_json(ARRAY(
        SELECT json_build_array(name, ARRAY(
            WITH RECURSIVE ranks (found) AS (
                (SELECT rank FROM dibs_waiting WHERE of_queue = q AND line = name ORDER BY rank DESC LIMIT 1)
                UNION ALL
                SELECT (SELECT rank FROM dibs_waiting WHERE of_queue = q AND line = name AND rank < ranks.found
                        ORDER BY rank DESC LIMIT 1)
                FROM ranks WHERE ranks.found IS NOT NULL)
            SELECT json_build_array(ranks.found, dibs_line(q, name, ranks.found, 0, 0, of_key))
            FROM ranks WHERE ranks.found IS NOT NULL))
        FROM (SELECT DISTINCT unnest(woken)) AS lines (name)));
END $$;
