-- The workers, how they know that others are alive, and how they are woken. liveness.py has the rules.

-- No function takes or returns a table's own type, or `pg_restore --clean` of an older dump could not drop that table.
CREATE TYPE dibs_heartbeat AS (
    worker bigint, beat timestamptz, steady timestamptz, lease interval, boot timestamptz, lock bigint, status bytea
);

CREATE FUNCTION dibs_session(of_worker bigint) RETURNS dibs_heartbeat LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    latest dibs_heartbeat;
BEGIN
    SELECT * INTO latest FROM dibs_sessions WHERE worker = of_worker ORDER BY beat DESC LIMIT 1;
    RETURN latest;
END $$;

-- Ties a new connection to a worker. False: the worker was taken for dead.
CREATE FUNCTION dibs_attach(me bigint, token text, my_lock bigint, seconds float8) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    absent bigint[];
BEGIN
    PERFORM FROM dibs_workers WHERE id = me AND boot = token FOR UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM set_config('synchronous_commit', 'off', true), pg_advisory_lock(my_lock);
    DELETE FROM dibs_sessions WHERE worker = me;
    INSERT INTO dibs_sessions (worker, beat, steady, lease, boot, lock)
    VALUES (me, clock_timestamp(), clock_timestamp(), make_interval(secs => seconds), pg_postmaster_start_time(), my_lock);
    -- The leases of the workers whose rows a crash has removed begin now.
    absent := ARRAY(SELECT id FROM dibs_workers WHERE (dibs_session(id)).worker IS NULL FOR UPDATE SKIP LOCKED);
    INSERT INTO dibs_sessions (worker, beat, steady, lease)
    SELECT id, clock_timestamp(), clock_timestamp(), make_interval(secs => seconds)
    FROM unnest(absent) AS id WHERE (dibs_session(id)).worker IS NULL;
    RETURN true;
END $$;

-- Renews a lease, and stores the status unless it is NULL. Returns no row if the worker must attach again.
CREATE FUNCTION dibs_beat(me bigint, token text, new_status bytea)
RETURNS TABLE (has_peers boolean, has_cancels boolean)
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET jit = off AS $$
DECLARE
    previous timestamptz;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true) FROM dibs_workers WHERE id = me AND boot = token FOR KEY SHARE;
    IF NOT FOUND THEN  -- in a schema that was created again, another worker may have this id
        RETURN;
    END IF;
    previous := (dibs_session(me)).beat;
    UPDATE dibs_sessions
    SET beat = clock_timestamp(), status = coalesce(new_status, status),
        steady = CASE WHEN clock_timestamp() > beat + lease / 3 THEN clock_timestamp() ELSE steady END
    WHERE worker = me AND beat = previous AND boot = pg_postmaster_start_time();
    IF FOUND THEN
        RETURN QUERY SELECT EXISTS (SELECT FROM dibs_workers WHERE id <> me), EXISTS (SELECT FROM dibs_cancels) OR EXISTS (
            SELECT FROM dibs_stack_requests WHERE worker = me AND asked > extract(epoch FROM now()) * 1000 - 10000);
    END IF;
END $$;

-- Whether a worker's connection has ended on this run of the server. It never waits: a waiting statement holds a
-- snapshot. The shared mode keeps two workers that ask from misleading each other.
CREATE FUNCTION dibs_is_unlocked(boot timestamptz, lock bigint) RETURNS boolean LANGUAGE sql
RETURN coalesce(CASE WHEN boot = pg_postmaster_start_time() THEN pg_try_advisory_xact_lock_shared(lock) END, false);

-- The workers that seem dead to this one, each with its last heartbeat. A new worker cannot know whether the others
-- were cut off, so it allows them four leases.
--
-- The work is constant, because the workers form a ring by their ids. Each checks those after it, until it has passed
-- `watchers` that judge at least as well as itself; NULL checks all. `grace` is how long a suspect may take to return.
CREATE FUNCTION dibs_suspects(me bigint, judges_locks boolean, is_new boolean, watchers integer)
RETURNS TABLE (suspect bigint, last_beat text, grace text) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    mine dibs_heartbeat := dibs_session(me);
    leases integer := CASE WHEN moment > mine.beat + mine.lease / 3 THEN NULL
                           WHEN moment > mine.steady + mine.lease THEN 1 WHEN is_new THEN 4 END;
    ring NO SCROLL CURSOR FOR (SELECT id, liveness FROM dibs_workers WHERE id > me ORDER BY id)
                    UNION ALL (SELECT id, liveness FROM dibs_workers WHERE id < me ORDER BY id);
    its dibs_heartbeat;
BEGIN
    FOR other IN ring LOOP
        its := dibs_session(other.id);
        suspect := other.id;
        last_beat := its.beat;
        IF moment > greatest(its.beat, pg_postmaster_start_time()) + its.lease * leases
            OR its.worker IS NULL AND leases = 1 THEN
            grace := '';
            RETURN NEXT;
        ELSIF judges_locks AND dibs_is_unlocked(its.boot, its.lock) THEN
            grace := other.liveness;
            RETURN NEXT;
        ELSIF its.boot = pg_postmaster_start_time() AND moment < its.beat + its.lease / 5
            AND (its.lock IS NOT NULL OR mine.lock IS NULL)
            AND (moment > its.steady + its.lease OR leases IS DISTINCT FROM 1) THEN
            watchers := watchers - 1;
            EXIT WHEN watchers = 0;
        END IF;
    END LOOP;
END $$;

-- Transactions that notify commit one at a time, across the whole server. So of those that began within the same
-- 10 ms, only one at a time notifies, and none waits. A listener keeps looking for a while after a notification.
-- The start of the transaction counts, or a long one would collect locks.
CREATE FUNCTION dibs_notify_rarely(channel text, payload text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF pg_try_advisory_xact_lock(
        hashtext(channel || payload), (floor(date_part('epoch', now()) * 100)::bigint % 1000000)::integer
    ) THEN
        PERFORM pg_notify(channel, payload);
    END IF;
END $$;

-- Wakes the idle workers of a queue at the commit. wakeups.py lists the payloads.
CREATE FUNCTION dibs_wake_uncounted(queue text) RETURNS void LANGUAGE sql
RETURN dibs_notify_rarely('dibs', 'q' || left(queue, 1000));

-- The same, but only the first 16 queues of a transaction take a lock, because the server has room for only some
-- thousand. The setting lists them until the transaction ends.
CREATE FUNCTION dibs_wake(queue text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    woken text[] := coalesce(nullif(current_setting('dibs.woken', true), ''), '{}');
BEGIN
    IF cardinality(woken) < 16 THEN
        PERFORM set_config('dibs.woken', (array_remove(woken, queue) || queue)::text, true), dibs_wake_uncounted(queue);
    ELSE
        PERFORM pg_notify('dibs', 'q' || left(queue, 1000));
    END IF;
END $$;

-- Wakes the processes that wait for results.
CREATE FUNCTION dibs_wake_waiters() RETURNS void LANGUAGE sql
RETURN dibs_notify_rarely('dibs.ends', '');
