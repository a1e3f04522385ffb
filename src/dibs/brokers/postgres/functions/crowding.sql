-- Claims of parked jobs among many workers. sql/gate/crowding.py has the rules.

-- The fields of `Woken` at `moment`. NULL if many timers have run out, because the claim then chooses how many to read.
CREATE FUNCTION dibs_few_woken(q text, start bigint, moment bigint, of_key integer) RETURNS json
LANGUAGE plpgsql STABLE STRICT
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    IF start > moment OR (
        SELECT true FROM dibs_timers WHERE of_queue = q AND wake BETWEEN start AND moment ORDER BY wake OFFSET 32 LIMIT 1
    ) THEN
        RETURN NULL;
    END IF;
    RETURN json_build_array(
        dibs_woken_lines(q, start, moment, 9223372036854775807, 32, of_key), moment, dibs_next_wake(q, moment));
END $$;

-- The fields of `GateSnapshot`, all from one snapshot. `marks` has the bookmark of each queue.
CREATE FUNCTION dibs_look_at_gate(marks jsonb, seen text, known bigint[], of_due integer, of_key integer, moment bigint)
RETURNS text LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN (
        SELECT json_build_array(
            CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN pg_current_snapshot()::text END,
            coalesce(json_object_agg(key, look), '{}'),
            coalesce(json_object_agg(key, dibs_few_woken(key, (look -> 4 ->> 0)::bigint, moment, of_key)), '{}'),
            ARRAY(SELECT seq FROM dibs_states
                  WHERE seq = ANY (known) AND state + 0 = 2 AND receipt + 0 >= 1::bigint << 40 AND keys IS NOT NULL),
            dibs_read_holders(seen, '{}'))
        FROM jsonb_each(marks), dibs_look_at_queue(key, value, of_due, of_key) AS look);
END $$;

-- Takes the locks of dibs_await_keys for the first `wanted` of these jobs that are still parked, and whose keys no other
-- claim has. `jobs` has [seq, [key, …]] for each. The caller then decides which of them start.
--
-- If it gets none, it waits for the first `busy` key, for `patience` ms. With `insists`, it passes over no job before that.
CREATE FUNCTION dibs_lock_offered(
    jobs jsonb, wanted integer, patience integer, insists boolean, OUT locked bigint[], OUT busy text[])
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off SET lock_timeout = '200ms' AS $$
DECLARE
    may_wait boolean;
    job bigint;
    its_keys jsonb;
BEGIN
    locked := '{}';
    FOR attempt IN 1..2 LOOP
        BEGIN
            IF attempt = 2 THEN
                PERFORM set_config('lock_timeout', patience::text, true);
                PERFORM dibs_await_keys(busy[1:1]);
            END IF;
            busy := '{}';
            <<offered>>
            FOR job, its_keys IN
                SELECT (value -> 0)::bigint, value -> 1 FROM jsonb_array_elements(jobs)
                WHERE (SELECT state FROM dibs_states WHERE seq = (value -> 0)::bigint) = -1
            LOOP
                CONTINUE WHEN its_keys ?| busy;  -- it would overtake a job of its key
                FOR number IN 0..jsonb_array_length(its_keys) - 1 LOOP
                    CONTINUE WHEN pg_try_advisory_xact_lock('dibs_waiting'::regclass::integer, hashtext(its_keys ->> number) & 1023);
                    busy := busy || (its_keys ->> number);
                    IF may_wait IS NULL AND locked = '{}' THEN
                        -- A transaction that has written has locks for which others may wait.
                        may_wait := patience > 0 AND pg_current_xact_id_if_assigned() IS NULL;
                        EXIT offered WHEN insists AND may_wait;
                    END IF;
                    CONTINUE offered;
                END LOOP;
                CONTINUE WHEN (SELECT state FROM dibs_states WHERE seq = job) IS DISTINCT FROM -1;  -- taken just now
                locked := locked || job;
                EXIT WHEN cardinality(locked) = wanted;
            END LOOP;
            EXIT WHEN locked <> '{}';
            RAISE lock_not_available;  -- frees the locks of this block, so that the next waiter goes on at once
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            locked := '{}';
            EXIT WHEN busy = '{}' OR may_wait IS NOT TRUE;
        END;
    END LOOP;
END $$;
