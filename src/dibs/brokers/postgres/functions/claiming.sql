-- How a worker finds and takes ready jobs. tables/job_table.py calls these functions, and CLAIM.md follows a job.
-- enqueueing.sql explains the SET clauses.

-- The columns of a delivery.
CREATE TYPE dibs_claimed AS (
    id text, priority integer, due bigint, expires bigint, attempt bigint, crashes bigint, suspect smallint,
    enqueued bigint, unknown_since bigint, keep bigint, private smallint, task text, content_type text, headers text,
    properties text, error text, body bytea, seq bigint, returns integer
);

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

-- The size of a call, as in dibs_calls_of. Without a SET clause, the planner inlines this.
CREATE FUNCTION dibs_size_of(of_seq bigint) RETURNS TABLE (size integer) LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN length(body) > 0 THEN length(body)
                ELSE coalesce((SELECT length(apart.body) FROM dibs_bodies AS apart WHERE job = id), 0) END
           + coalesce(octet_length(headers), 0) + coalesce(octet_length(error), 0)
    FROM dibs_calls WHERE seq = of_seq LIMIT 1
$$;

-- Returns the first of these jobs, up to the one with which they exceed `most_bytes`.
CREATE FUNCTION dibs_fitting(seqs bigint[], most_bytes bigint) RETURNS bigint[] LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    IF cardinality(seqs) < 2 THEN
        RETURN seqs;
    END IF;
    RETURN seqs[1:(
        SELECT count(*) FROM (
            SELECT sum(size) OVER (ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
            FROM unnest(seqs) AS chosen LEFT JOIN dibs_size_of(chosen) ON true) AS running
        WHERE coalesce(bytes_before, 0) <= most_bytes)];
END $$;

-- Makes due jobs ready, and then claims at most `wanted`. It takes a job only if those before it have at most
-- `most_bytes`. The last row is not a job: its `id` is the new bookmark, its `priority` is 1 if any task is paused, and
-- its `due` has the bytes of all jobs.
CREATE FUNCTION dibs_claim(
    of_queue text, wanted integer, new_receipt bigint, now_ms bigint, bookmark text, most_bytes bigint
) RETURNS SETOF dibs_claimed LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    mark dibs_bookmark := dibs_look(of_queue, bookmark::dibs_bookmark);
    head dibs_head;
    places tid[];
    got_bytes bigint := 0;
    candidate record;
    last dibs_claimed;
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
            places := '{}';
            FOR candidate IN
                SELECT ctid, (SELECT size FROM dibs_size_of(job.seq)) AS size FROM dibs_states AS job
                WHERE state = 0 AND queue = of_queue AND lane = head.lane AND (xid, seq) >= (head.xid, head.seq)
                ORDER BY xid, seq LIMIT wanted FOR UPDATE SKIP LOCKED
            LOOP
                places := places || candidate.ctid;
                got_bytes := got_bytes + coalesce(candidate.size, 0);
                EXIT WHEN got_bytes > most_bytes;
            END LOOP;
            CONTINUE WHEN NOT FOUND;
            RETURN QUERY
            WITH taken AS (
                UPDATE dibs_states SET state = 2, receipt = new_receipt, started = now_ms WHERE ctid = ANY (places)
                RETURNING seq, priority, due, keep, returns)
            SELECT id, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since, keep, private,
                   task, content_type, headers, properties, error,
                   CASE WHEN length(body) > 0 THEN body
                        ELSE coalesce((SELECT apart.body FROM dibs_bodies AS apart WHERE job = id), body) END,
                   taken.seq, returns
            FROM taken, LATERAL (SELECT * FROM dibs_calls WHERE seq = taken.seq LIMIT 1) AS call;
            wanted := wanted - cardinality(places);
            EXIT WHEN wanted = 0 OR got_bytes > most_bytes;
        END LOOP;
    END;
    last.id := mark;
    last.priority := (EXISTS (SELECT FROM dibs_pauses WHERE namespace >= ''))::integer;
    last.due := got_bytes;
    RETURN NEXT last;
END $$;

-- The claim of many jobs stores the same rows as dibs_claim, which costs less for a few.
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
