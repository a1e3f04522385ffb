-- Rates and pauses. tables/rate_table.py calls these functions, and brokers/rates.py has the formulas.

-- The keys that have recently started a job or were paused. A writer holds the key's lock; see dibs_await_keys.
CREATE TABLE dibs_rates (
    noted_at     bigint NOT NULL,
    free_at_us   bigint NOT NULL,
    paused_until bigint NOT NULL,
    idle_at      bigint NOT NULL,
    limit_key    text COLLATE "C" PRIMARY KEY,
    paused_in    text COLLATE "C"  -- the namespace of the last pause
) WITH (
    vacuum_truncate = off, vacuum_index_cleanup = on, autovacuum_vacuum_cost_delay = 0,
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000
);
CREATE INDEX dibs_rates_idle ON dibs_rates (idle_at);
CREATE INDEX dibs_rates_paused ON dibs_rates (paused_until) WHERE paused_until > 0;

-- When to read a line that waits for a rate or a pause. Claims never wait for each other, so a line can have several.
CREATE TABLE dibs_timers (
    xid      xid8 NOT NULL DEFAULT pg_current_xact_id(),  -- the transaction that wrote this row last
    wake     bigint NOT NULL,
    since    bigint NOT NULL,                             -- when it was set
    line     text COLLATE "C" NOT NULL,
    of_queue text COLLATE "C" NOT NULL
) WITH (
    vacuum_truncate = off, vacuum_index_cleanup = on, autovacuum_vacuum_cost_delay = 0,
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000
);
ALTER TABLE dibs_timers REPLICA IDENTITY FULL;
CREATE INDEX dibs_timers_of ON dibs_timers (line);
CREATE INDEX dibs_timers_wake ON dibs_timers (of_queue, wake);
CREATE INDEX dibs_timers_since ON dibs_timers (of_queue, since);
CREATE INDEX dibs_timers_news ON dibs_timers (of_queue, xid);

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

-- Deletes the paces of these keys, and lets the timers of these lines run out.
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

-- Deletes at most `most` idle paces, and returns their number. Timers need no pruning: a worker of their queue reads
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
