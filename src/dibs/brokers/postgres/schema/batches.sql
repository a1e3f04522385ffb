-- The claim and the settle of many jobs. They store the same rows as dibs_claim and dibs_settle, which cost less
-- for a few jobs. transitions.sql explains the SET clauses.

-- Jobs that differ only in the columns that are arrays here. The last three arrays are NULL if no job has a value.
CREATE TYPE dibs_claimed_many AS (
    priority integer, attempt bigint, crashes bigint, suspect smallint, unknown_since bigint, keep bigint,
    private smallint, content_type text, properties text, error text, returns integer,
    seqs bigint[], ids text[], tasks text[], enqueued bigint[], bodies bytea[], dues bigint[], expires bigint[],
    headers text[],
    bytes bigint, bookmark text, has_pauses integer
);

-- Returns these calls with their bodies and sizes. `low` and `high` are the least and the greatest seq. Unless those are
-- far apart, reading the range costs less than a lookup for each. Without a SET clause, the planner inlines this.
CREATE FUNCTION dibs_calls_of(seqs bigint[], low bigint, high bigint) RETURNS TABLE (
    seq bigint, enqueued bigint, expires bigint, unknown_since bigint, attempt bigint, crashes bigint, suspect smallint,
    private smallint, id text, task text, content_type text, headers text, properties text, error text, body bytea,
    size integer
) LANGUAGE sql STABLE AS $$
    -- A length is known without reading the value.
    SELECT *, length(body) + coalesce(octet_length(headers), 0) + coalesce(octet_length(error), 0) FROM (
        SELECT seq, enqueued, expires, unknown_since, attempt, crashes, suspect, private, id, task, content_type,
               headers, properties, error, CASE WHEN length(body) > 0 THEN body ELSE coalesce(
                   (SELECT apart.body FROM dibs_bodies AS apart WHERE job = id), body) END AS body
        FROM (
            SELECT * FROM dibs_calls WHERE high - low < 8 * cardinality(seqs) AND seq BETWEEN low AND high
                AND (high - low < cardinality(seqs) OR seq IN (SELECT unnest(seqs)))
            UNION ALL
            SELECT * FROM dibs_calls WHERE high - low >= 8 * cardinality(seqs) AND seq = ANY (seqs)
        ) AS stored
    ) AS call
$$;

-- Does as dibs_claim. Beyond the first `free_jobs`, it takes a job only if those before it have at most
-- `most_bytes`. The last row has no jobs, but the bytes of all, the new bookmark, and 1 if any task is paused.
CREATE FUNCTION dibs_claim_many(
    of_queue text, wanted integer, new_receipt bigint, now_ms bigint, bookmark text, free_jobs integer, most_bytes bigint
) RETURNS SETOF dibs_claimed_many LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    mark dibs_bookmark := dibs_look(of_queue, bookmark::dibs_bookmark);
    head dibs_head;
    got integer := 0;
    got_bytes bigint := 0;
    places tid[];
    chosen bigint[];
    low bigint;
    high bigint;
    fitting integer;
    more_bytes bigint;
    last dibs_claimed_many;
BEGIN
    <<taking>>
    BEGIN
        EXIT taking WHEN mark.due > now_ms AND cardinality(mark.heads) = 0;
        EXIT taking WHEN EXISTS (SELECT FROM dibs_queues WHERE name = of_queue AND is_paused = 1);
        PERFORM FROM dibs_workers WHERE id = new_receipt >> 40 FOR KEY SHARE;  -- a recovery locks it FOR UPDATE
        IF NOT FOUND THEN
            RAISE no_data_found USING MESSAGE = 'this worker was taken for dead';
        END IF;
        IF mark.own IS NULL THEN  -- earlier writes of this transaction may have to be durable
            bookmark := set_config('synchronous_commit', 'off', true);
        END IF;
        IF mark.due <= now_ms THEN
            UPDATE dibs_states SET state = 0, xid = pg_current_xact_id() WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM dibs_states
                WHERE state = 1 AND queue = of_queue AND due BETWEEN mark.due AND now_ms
                ORDER BY due LIMIT greatest(wanted, 1000) FOR UPDATE SKIP LOCKED));
            mark := dibs_look(of_queue, mark);
        END IF;
        FOREACH head IN ARRAY mark.heads LOOP
            SELECT array_agg(ctid), array_agg(seq), min(seq), max(seq), count(*) INTO places, chosen, low, high, fitting
            FROM (
                SELECT ctid, seq FROM dibs_states
                WHERE state = 0 AND queue = of_queue AND lane = head.lane AND (xid, seq) >= (head.xid, head.seq)
                ORDER BY xid, seq LIMIT wanted - got FOR UPDATE SKIP LOCKED) AS locked;
            CONTINUE WHEN fitting = 0;
            SELECT coalesce(sum(size), 0) INTO more_bytes FROM dibs_calls_of(chosen, low, high);
            IF got_bytes + more_bytes > most_bytes THEN
                SELECT max(number), sum(size) INTO fitting, more_bytes FROM (
                    SELECT number, size, sum(size) OVER (ORDER BY number) - size AS bytes_before
                    FROM dibs_calls_of(chosen, low, high), array_position(chosen, seq) AS number) AS running
                WHERE got + number <= free_jobs OR got_bytes + bytes_before <= most_bytes;
            END IF;
            RETURN QUERY
            WITH taken AS (
                UPDATE dibs_states SET state = 2, receipt = new_receipt, started = now_ms
                WHERE ctid = ANY (places[1:fitting]) RETURNING seq, priority, due, keep, returns)
            SELECT priority, attempt, crashes, suspect, unknown_since, keep, private, content_type, properties, error,
                   returns, seqs, ids, tasks, times, bodies, dues, expiries, own_headers,
                   NULL::bigint, NULL::text, NULL::integer
            FROM (
                SELECT priority, keep, returns, array_agg(seq) AS members, min(seq) AS first, max(seq) AS final,
                       count(due) > 0 AS has_dues
                FROM taken GROUP BY priority, keep, returns
            ) AS held, LATERAL (
                SELECT attempt, crashes, suspect, unknown_since, private, content_type, properties, error,
                       array_agg(seq) AS seqs, array_agg(id) AS ids, array_agg(task) AS tasks,
                       array_agg(enqueued) AS times, array_agg(body) AS bodies,
                       array_agg((SELECT due FROM dibs_states WHERE seq = call.seq)) FILTER (WHERE has_dues) AS dues,
                       CASE WHEN count(expires) > 0 THEN array_agg(expires) END AS expiries,
                       CASE WHEN count(headers) > 0 THEN array_agg(headers) END AS own_headers
                FROM dibs_calls_of(members, first, final) AS call
                -- A large job is a group by itself, because a row holds at most 1 GB.
                GROUP BY attempt, crashes, suspect, unknown_since, private, content_type, properties, error,
                         CASE WHEN size > 65536 THEN seq END
            ) AS calls;
            got := got + fitting;
            got_bytes := got_bytes + more_bytes;
            EXIT WHEN got = wanted OR got >= free_jobs AND got_bytes > most_bytes;
        END LOOP;
    END;
    last.bytes := got_bytes;
    last.bookmark := mark;
    last.has_pauses := (EXISTS (SELECT FROM dibs_pauses WHERE namespace >= ''))::integer;
    RETURN NEXT last;
END $$;

-- Does as dibs_settle, which looks each job up. This reads the running jobs of the same claims, and joins them by a
-- hash. Whichever side is hashed, the work is linear.
CREATE FUNCTION dibs_settle_many(
    seqs bigint[], receipts bigint[], states smallint[], starts bigint[], ends bigint[], notes text[], results bytea[],
    worker_name text, this_minute bigint, queues text[], sums bigint[]
) RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = on SET enable_mergejoin = off SET enable_nestloop = off SET jit = off AS $$
DECLARE
    held bigint;
    is_raced boolean;
BEGIN
    -- No other worker can recover these jobs from now on.
    PERFORM set_config('synchronous_commit', 'off', true) FROM dibs_workers WHERE id = receipts[1] >> 40 FOR KEY SHARE;
    WITH found AS MATERIALIZED (
        SELECT * FROM (
            SELECT unnest(seqs), unnest(receipts), unnest(states), unnest(starts), unnest(ends), unnest(notes),
                   unnest(results)
        ) AS outcome (seq, receipt, state, started, ended, note, result) JOIN (
            -- Served by dibs_running.
            SELECT ctid AS place, seq, receipt, keep, due, priority, returns, queue, started AS claimed FROM dibs_states
            WHERE state = 2 AND receipt = ANY (ARRAY(SELECT DISTINCT unnest(receipts))) ORDER BY receipt OFFSET 0
        ) AS job USING (seq, receipt)),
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
