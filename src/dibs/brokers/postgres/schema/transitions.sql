-- The steps that every job takes, each as one statement. job_table.py and enqueueing.py call them.
--
-- The SET clauses pin the plans, also for the functions that these call. A queue's statistics are nearly always wrong:
-- they date from when it was empty. For the same reason there are no joins, only lookups by key.

-- Stores jobs at the end of their queues, or none of them, and returns the ids that are taken. enqueueing.py has the
-- format. It reads no table, so SERIALIZABLE callers do not conflict.
CREATE FUNCTION dibs_insert(batch jsonb) RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    jobs jsonb := batch->'jobs';
    seqs bigint[];
    ids text[];
    places tid[];
BEGIN
    IF batch->'reserved' IS NOT NULL THEN
        -- Others wait even for a row that this transaction has deleted. Meeting ids in sorted order cannot deadlock.
        WITH made AS (
            INSERT INTO dibs_calls (id, body) SELECT jsonb_array_elements_text(batch->'reserved'), ''
            ON CONFLICT (id) DO NOTHING RETURNING ctid)
        SELECT array_agg(ctid) INTO places FROM made;
        DELETE FROM dibs_calls WHERE ctid = ANY (places);
    END IF;
    WITH made AS (
        INSERT INTO dibs_calls (
            id, enqueued, body, task, content_type, expires, unknown_since, attempt, crashes, suspect, private,
            headers, properties, error)
        SELECT job->>0, (job->>1)::bigint, decode(job->>2, 'base64'), job->>6, job->>7, (job->>10)::bigint,
               (job->>11)::bigint, coalesce((job->12)::bigint, 1), coalesce((job->13)::bigint, 0),
               coalesce((job->>14)::boolean, false)::integer, coalesce((job->>15)::boolean, false)::integer,
               job->>16, job->>17, job->>18
        FROM jsonb_array_elements(jobs) AS job ON CONFLICT (id) DO NOTHING RETURNING seq, id, ctid)
    SELECT array_agg(seq), array_agg(id), array_agg(ctid) INTO seqs, ids, places FROM made;
    IF coalesce(cardinality(seqs), 0) < jsonb_array_length(jobs) THEN
        DELETE FROM dibs_calls WHERE ctid = ANY (places);
        RETURN ARRAY(SELECT job->>0 FROM jsonb_array_elements(jobs) AS job EXCEPT SELECT unnest(ids));
    END IF;
    INSERT INTO dibs_states (seq, queue, priority, lane, keep, state, due, started, ended, worker, reason, death_error)
    SELECT seq, job->>3, (job->4)::integer, dibs_lane((job->4)::integer), (job->5)::bigint,
           coalesce((job->8)::smallint, 0), (job->>9)::bigint, (job->>19)::bigint, (job->>20)::bigint, job->>21,
           job->>22, job->>23
    FROM ROWS FROM (unnest(seqs), jsonb_array_elements(jobs)) AS made (seq, job);
    IF batch->'gated' IS NOT NULL THEN
        PERFORM dibs_arrive(array_agg(seqs[place::integer + 1]), array_agg(jobs->place::integer->>3))
        FROM jsonb_array_elements(batch->'gated') AS place;
        PERFORM dibs_arrive_in_order(
            array_agg(one->>1), array_agg(seqs[(one->0)::integer + 1]), array_agg(ids[(one->0)::integer + 1]))
        FROM jsonb_array_elements(batch->'ordered') AS one HAVING count(*) > 0;
    END IF;
    RETURN NULL;
END $$;

-- The same for a client that does not wait for the answer.
CREATE FUNCTION dibs_insert_or_fail(batch jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF dibs_insert(batch) IS NOT NULL THEN
        RAISE unique_violation USING MESSAGE = 'a job id is taken';
    END IF;
END $$;

-- The same at a stricter level than READ COMMITTED, where an id that is newer than the snapshot causes an error.
CREATE FUNCTION dibs_insert_in_snapshot(batch jsonb) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    wanted text;
    taken text[];
BEGIN
    RETURN dibs_insert(batch);
EXCEPTION WHEN serialization_failure THEN
    FOR wanted IN SELECT job->>0 FROM jsonb_array_elements(batch->'jobs') AS job LOOP
        BEGIN
            INSERT INTO dibs_calls (id, body) VALUES (wanted, '');
            RAISE raise_exception;  -- rolls the insert back
        EXCEPTION
            WHEN unique_violation THEN taken := taken || wanted;
            WHEN raise_exception THEN NULL;
        END;
    END LOOP;
    IF taken IS NULL THEN
        RAISE;
    END IF;
    RETURN taken;
END $$;

-- Enqueues jobs with everything that belongs to them. It takes and returns JSON as text, which every driver can do.
-- A refusal is an answer and not an error, so the caller's transaction can continue. With dibs_wake, any number of
-- queues takes few locks.
CREATE FUNCTION dibs_enqueue_batch(request text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    batch jsonb := request;
    head jsonb := batch->'jobs'->0;
    made bigint;
    taken text[];
BEGIN
    IF batch->>'installation' <> dibs_installation() THEN
        RETURN '{"is_elsewhere": true}';
    END IF;
    IF batch ? 'flows' THEN
        taken := dibs_insert_flows(batch);
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        taken := dibs_insert_in_snapshot(batch);
    ELSIF jsonb_array_length(batch->'jobs') = 1 AND jsonb_array_length(head) = 8 THEN
        -- One plain job is the most common call. Simple statements take a quarter off the server's time for it.
        INSERT INTO dibs_calls (id, enqueued, body, task, content_type)
        VALUES (head->>0, (head->>1)::bigint, decode(head->>2, 'base64'), head->>6, head->>7)
        ON CONFLICT (id) DO NOTHING RETURNING seq INTO made;
        IF FOUND THEN
            INSERT INTO dibs_states (seq, queue, priority, lane, keep, state)
            VALUES (made, head->>3, (head->4)::integer, dibs_lane((head->4)::integer), (head->5)::bigint, 0);
        ELSE
            taken := ARRAY[head->>0];
        END IF;
    ELSE
        taken := dibs_insert(batch);  -- without a subtransaction: over 64 of them slow the whole server down
    END IF;
    IF taken IS NOT NULL THEN
        RETURN jsonb_build_object('taken', taken);
    END IF;
    IF batch->'queues' IS NOT NULL THEN
        INSERT INTO dibs_queues (name, is_paused) SELECT jsonb_array_elements_text(batch->'queues'), 0
        ON CONFLICT DO NOTHING;
    END IF;
    IF batch->'bodies' IS NOT NULL THEN
        INSERT INTO dibs_bodies (job, body)
        SELECT apart->>0, decode(apart->>1, 'base64') FROM jsonb_array_elements(batch->'bodies') AS apart;
    END IF;
    IF batch->'tags' IS NOT NULL THEN
        INSERT INTO dibs_tags (job, name, text)
        SELECT tag->>0, tag->>1, decode(tag->>2, 'base64') FROM jsonb_array_elements(batch->'tags') AS tag;
    END IF;
    PERFORM dibs_wake(queue) FROM jsonb_array_elements_text(batch->'wake') AS queue;
    RETURN '{}';
END $$;

-- While any old snapshot exists, the indexes keep the entries of jobs that have moved on. A bookmark lets a worker
-- start behind them. It has the first ready job of each lane and the first due time, as one snapshot saw them.
CREATE TYPE dibs_head AS (lane smallint, xid xid8, seq bigint);
CREATE TYPE dibs_bookmark AS (
    seen  pg_snapshot,
    own   xid8,           -- the transaction that looked, if it had written; a snapshot does not list it
    due   bigint,         -- the largest bigint if no job is delayed
    heads dibs_head[]   -- the best lane first
);

-- Returns a queue's new bookmark. A job can appear before the old one only through a transaction that was open then,
-- so the search steps back to the oldest of those that has ended since.
CREATE FUNCTION dibs_look(of_queue text, mark dibs_bookmark) RETURNS dibs_bookmark LANGUAGE plpgsql STABLE AS $$
DECLARE
    seen pg_snapshot := pg_current_snapshot();
    own xid8 := pg_current_xact_id_if_assigned();
    since xid8 := '0';
    first_due bigint := -9223372036854775807;
    xids xid8[] := '{}';
    seqs bigint[] := '{}';
    head dibs_head;
BEGIN
    -- A bookmark is void if its transaction was rolled back, or if it comes from a server that was ahead of this one.
    IF pg_snapshot_xmax(mark.seen) <= pg_snapshot_xmax(seen) AND (CASE
        WHEN mark.own IS NULL OR mark.own = own THEN true
        WHEN pg_visible_in_snapshot(mark.own, seen) THEN pg_xact_status(mark.own) = 'committed' END)
    THEN
        SELECT least(min(ended), pg_snapshot_xmax(mark.seen), mark.own) INTO since
        FROM pg_snapshot_xip(mark.seen) AS ended WHERE pg_visible_in_snapshot(ended, seen);
        FOREACH head IN ARRAY mark.heads LOOP
            CONTINUE WHEN head.xid >= since;
            xids[head.lane] := head.xid;
            seqs[head.lane] := head.seq;
        END LOOP;
        SELECT least(mark.due, min(due)) INTO first_due FROM (
            SELECT due FROM dibs_states WHERE state = 1 AND queue = of_queue AND xid >= since
            ORDER BY xid) AS newly_delayed;
    END IF;
    SELECT seen, own,
        coalesce((
            SELECT due FROM dibs_states WHERE state = 1 AND queue = of_queue AND due >= first_due
            ORDER BY due LIMIT 1), 9223372036854775807),
        ARRAY(
            SELECT (lane, xid, seq)::dibs_head FROM generate_series(19, 0, -1) AS wanted, LATERAL (
                SELECT lane, xid, seq FROM dibs_states
                WHERE state = 0 AND queue = of_queue AND lane = wanted
                    AND (xid, seq) >= (coalesce(xids[wanted], since), coalesce(seqs[wanted], 0))
                ORDER BY xid, seq LIMIT 1) AS first)
    INTO mark;
    RETURN mark;
END $$;

-- Looks into those of these queues that are not paused.
CREATE FUNCTION dibs_peek(queues text[], marks text[])
RETURNS TABLE (queue text, has_ready boolean, due bigint, bookmark text) LANGUAGE plpgsql STABLE ROWS 1
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    mark dibs_bookmark;
BEGIN
    FOR place IN 1 .. cardinality(queues) LOOP
        queue := queues[place];
        CONTINUE WHEN EXISTS (SELECT FROM dibs_queues WHERE name = queue AND is_paused = 1);
        mark := dibs_look(queue, marks[place]::dibs_bookmark);
        has_ready := cardinality(mark.heads) > 0;
        due := nullif(mark.due, 9223372036854775807);
        bookmark := mark;
        RETURN NEXT;
    END LOOP;
END $$;

-- Checks that all these jobs are held, or returns false and changes nothing. Each seq may come once. A job's new state
-- is 4 or 5, or 0 to delete it, or NULL if the caller changes the job afterwards. `sums` has nine counters per queue.
CREATE FUNCTION dibs_settle(
    seqs bigint[], receipts bigint[], states smallint[], starts bigint[], ends bigint[], notes text[], results bytea[],
    worker_name text, this_minute bigint, queues text[], sums bigint[]
) RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    held bigint;
    is_raced boolean;
BEGIN
    -- No other worker can recover these jobs from now on.
    PERFORM set_config('synchronous_commit', 'off', true) FROM dibs_workers WHERE id = receipts[1] >> 40 FOR KEY SHARE;
    WITH found AS MATERIALIZED (
        SELECT outcome.*, job.*
        FROM unnest(seqs, receipts, states, starts, ends, notes, results)
             AS outcome (seq, receipt, state, started, ended, note, result),
             LATERAL (SELECT ctid AS place, keep, due, priority, returns, queue, started AS claimed FROM dibs_states
                      WHERE seq = outcome.seq AND receipt = outcome.receipt LIMIT 1) AS job),
    leaving AS (
        SELECT ARRAY(SELECT place FROM found WHERE state IS NOT NULL AND total = cardinality(seqs)) AS places, total
        FROM (SELECT count(*) AS total FROM found) AS counted),
    gone AS (DELETE FROM dibs_states WHERE ctid = ANY ((SELECT places FROM leaving)::tid[]) RETURNING 1),
    kept AS (
        INSERT INTO dibs_finished (seq, keep, due, started, ended, priority, returns, state, queue, worker, note, result)
        SELECT seq, keep, due, CASE WHEN state = 4 THEN coalesce(started, claimed) ELSE started END, ended, priority,
               returns, state, queue, worker_name, note, result
        FROM found WHERE state >= 4 AND (SELECT total FROM leaving) = cardinality(seqs))
    SELECT total, cardinality(places) > (SELECT count(*) FROM gone) INTO held, is_raced FROM leaving;
    IF held < cardinality(seqs) THEN
        RETURN false;
    ELSIF is_raced THEN
        RAISE serialization_failure USING MESSAGE = 'a job changed while it was being settled';
    END IF;
    IF 0 = ANY (states) THEN
        DELETE FROM dibs_calls
        WHERE seq = ANY (ARRAY(SELECT seq FROM unnest(seqs, states) AS outcome (seq, state) WHERE state = 0));
    END IF;
    FOR place IN 0 .. cardinality(queues) - 1 LOOP
        INSERT INTO dibs_minutes (minute, queue, done, retried, dead, cancelled, runs, ran, waits, waited, longest)
        VALUES (this_minute, queues[place + 1], sums[9 * place + 1], sums[9 * place + 2], sums[9 * place + 3],
                sums[9 * place + 4], sums[9 * place + 5], sums[9 * place + 6], sums[9 * place + 7],
                sums[9 * place + 8], sums[9 * place + 9]);
    END LOOP;
    IF EXISTS (SELECT FROM dibs_cancels) THEN
        DELETE FROM dibs_cancels WHERE job = ANY (ARRAY(
            SELECT (SELECT id FROM dibs_calls WHERE seq = outcome.seq)
            FROM unnest(seqs, states) AS outcome (seq, state) WHERE state >= 4));
    END IF;
    RETURN true;
END $$;

-- The same for one job that is done and kept, which is how most jobs end unless they are very short.
CREATE FUNCTION dibs_finish(
    run_start bigint, run_end bigint, worker_name text, its_note text, its_result bytea, its_seq bigint,
    its_receipt bigint, this_minute bigint, run_count bigint, ran_ms bigint, wait_count bigint, waited_ms bigint
) RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    held record;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true) FROM dibs_workers WHERE id = its_receipt >> 40 FOR KEY SHARE;
    DELETE FROM dibs_states WHERE seq = its_seq AND receipt = its_receipt
    RETURNING keep, due, started, priority, returns, queue INTO held;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    INSERT INTO dibs_finished (seq, keep, due, started, ended, priority, returns, state, queue, worker, note, result)
    VALUES (its_seq, held.keep, held.due, coalesce(run_start, held.started), run_end, held.priority, held.returns, 4,
            held.queue, worker_name, its_note, its_result);
    INSERT INTO dibs_minutes (minute, queue, done, runs, ran, waits, waited, longest)
    VALUES (this_minute, held.queue, 1, run_count, ran_ms, wait_count, waited_ms, waited_ms);
    IF EXISTS (SELECT FROM dibs_cancels) THEN
        DELETE FROM dibs_cancels WHERE job = (SELECT id FROM dibs_calls WHERE seq = its_seq);
    END IF;
    RETURN true;
END $$;

-- Keeps these jobs in their states until the transaction ends, and returns the ids that exist. It never waits while it
-- holds a row, because a settle locks rows in another order.
CREATE FUNCTION dibs_lock_jobs(ids text[]) RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    seqs bigint[];
    locked text[];
BEGIN
    LOOP
        BEGIN
            SELECT array_agg(seq), array_agg(id) INTO seqs, locked FROM dibs_calls WHERE id = ANY (ids);
            PERFORM FROM dibs_states WHERE seq = ANY (seqs) FOR UPDATE NOWAIT;
            -- A retry that committed in between has given its job another seq.
            IF (SELECT count(*) FROM dibs_calls WHERE seq = ANY (seqs)) = coalesce(cardinality(seqs), 0) THEN
                RETURN coalesce(locked, '{}');
            END IF;
            RAISE lock_not_available;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() > statement_timestamp() + current_setting('lock_timeout')::interval THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.002);
        END;
    END LOOP;
END $$;

-- Deletes at most `most` jobs in one state whose time has run out between `first` and `cutoff`. Returns their ids, and
-- the latest of those times.
CREATE FUNCTION dibs_prune(of_state integer, first bigint, cutoff bigint, most integer, OUT ids text[], OUT last bigint)
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
BEGIN
    WITH gone AS (
        DELETE FROM dibs_finished WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM dibs_finished WHERE state = of_state AND ended + keep >= first AND ended + keep < cutoff
            ORDER BY ended + keep LIMIT most FOR UPDATE SKIP LOCKED))
        RETURNING seq, ended + keep AS time),
    calls AS (DELETE FROM dibs_calls WHERE seq = ANY (ARRAY(SELECT seq FROM gone)) RETURNING id)
    SELECT ARRAY(SELECT id FROM calls), (SELECT max(time) FROM gone) INTO ids, last;
    PERFORM dibs_forget(ids);
END $$;

-- Deletes the rows that belong to these deleted jobs.
CREATE FUNCTION dibs_forget(ids text[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
BEGIN
    DELETE FROM dibs_runs WHERE job = ANY (ids);
    DELETE FROM dibs_notes WHERE job = ANY (ids);
    DELETE FROM dibs_tags WHERE job = ANY (ids);
    DELETE FROM dibs_merges WHERE job = ANY (ids);
    DELETE FROM dibs_bodies WHERE job = ANY (ids);
END $$;
