-- Claims that stop at a bound in bytes. transitions.sql explains the SET clauses.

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
