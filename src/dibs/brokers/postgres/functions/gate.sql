-- Gated jobs. The rules are in sql/gate/, and gate_table.py calls these functions.
--
-- A job's row in dibs_states decides between a claim, a merge and a cancel, so it is locked before the job's rows in
-- dibs_waiting. The gate sets its columns `keys` and `unique_key`. The state -1 is parked. "+ 0" keeps the planner
-- from a wrong index.

-- The JSON of a job's keys. The server cannot search JSON that has a NUL.
CREATE FUNCTION dibs_keys(headers text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN (replace(headers, chr(92) || 'u0000', chr(92) || 'ufffd')::json -> 'dibs-keys')::text;

-- Lists calls that a caller's transaction has stored as parked jobs, for a worker to merge. It reads and locks nothing.
CREATE FUNCTION dibs_arrive(seqs bigint[], queues text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO dibs_waiting (place, of_queue, rank, not_before, line)
    SELECT seq, queue, 0, 0, '!' FROM unnest(seqs, queues) AS given (seq, queue);
END $$;

-- Parking and merging

-- The fields of `GatedJob`.
CREATE TYPE dibs_gated_job AS (
    seq bigint, id text, queue text, due bigint, priority integer, expires bigint, attempt bigint, crashes bigint,
    task text, keys text, headers bytea, last_call bigint
);

CREATE FUNCTION dibs_gated_jobs(seqs bigint[]) RETURNS SETOF dibs_gated_job LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT wanted, c.id, s.queue, nullif(s.due, 0),
           s.priority, c.expires, c.attempt, c.crashes, c.task, dibs_keys(c.headers), convert_to(c.headers, 'UTF8'),
           -- The seq of a retry says nothing about the age of its arguments.
           coalesce(s.last_call, CASE WHEN c.attempt = 1 AND c.crashes = 0 AND c.unknown_since IS NULL THEN wanted END, 0)
    FROM unnest(seqs) AS wanted,
         LATERAL (SELECT * FROM dibs_states WHERE seq = wanted LIMIT 1) AS s,
         LATERAL (SELECT * FROM dibs_calls WHERE seq = wanted LIMIT 1) AS c;
END $$;

CREATE FUNCTION dibs_find_gated(ids text[]) RETURNS SETOF dibs_gated_job LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY SELECT * FROM dibs_gated_jobs(ARRAY(
        SELECT c.seq FROM dibs_calls AS c WHERE c.id = ANY (ids) AND c.headers LIKE '%"dibs-keys"%'
        AND (SELECT state FROM dibs_states WHERE seq = c.seq) < 2));
END $$;

-- Locks at most `most` calls that wait to be merged, from the place `start` on.
CREATE FUNCTION dibs_find_unmerged(q text, start bigint, most integer) RETURNS SETOF dibs_gated_job
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    listed bigint[] := ARRAY(
        SELECT place FROM dibs_waiting WHERE of_queue = q AND line = '!' AND rank = 0 AND coalesce(turn, 0) = 0
        AND place + 0 >= start ORDER BY place + 0 LIMIT most);
    locked bigint[] := ARRAY(
        SELECT seq FROM dibs_states WHERE seq = ANY (listed) AND state + 0 = -1 AND keys IS NULL
        ORDER BY seq FOR UPDATE SKIP LOCKED);
BEGIN
    PERFORM dibs_remove_stale(listed) WHERE cardinality(locked) < cardinality(listed);
    RETURN QUERY SELECT * FROM dibs_gated_jobs(locked);
END $$;

-- Locks these keys against other merges, and then their parked jobs. The keys share 256 locks, because the server has
-- room for only some thousand.
CREATE FUNCTION dibs_find_waiting(wanted text[]) RETURNS SETOF dibs_gated_job LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    bucket integer;
    locked bigint[];
BEGIN
    FOR bucket IN SELECT DISTINCT hashtext(key) & 255 FROM unnest(wanted) AS key ORDER BY 1 LOOP
        PERFORM pg_advisory_xact_lock('dibs_merges'::regclass::integer, bucket);
    END LOOP;
    locked := ARRAY(SELECT seq FROM dibs_states WHERE unique_key = ANY (wanted) AND state::integer = -1 FOR UPDATE);
    RETURN QUERY SELECT * FROM dibs_gated_jobs(locked);
END $$;

-- The lock keeps a job from being deleted before the calls that are merged into it are visible.
CREATE FUNCTION dibs_find_running(wanted text[]) RETURNS SETOF dibs_gated_job LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    locked bigint[] := ARRAY(
        SELECT seq FROM dibs_states
        WHERE unique_key = ANY (wanted) AND state::integer = 2 AND receipt + 0 >= 1::bigint << 40 FOR UPDATE);
BEGIN
    RETURN QUERY SELECT * FROM dibs_gated_jobs(locked) AS found_job
    WHERE (SELECT job FROM dibs_cancels WHERE job = found_job.id) IS NULL;
END $$;

CREATE FUNCTION dibs_drop_calls(ids text[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    seqs bigint[] := ARRAY(SELECT seq FROM dibs_calls WHERE id = ANY (ids));
BEGIN
    DELETE FROM dibs_states WHERE seq = ANY (seqs);
    DELETE FROM dibs_calls WHERE seq = ANY (seqs);
    DELETE FROM dibs_waiting WHERE place = ANY (seqs);
END $$;

-- Gives a job these headers, and a copy of the body and the tags of a call or of a newer job.
CREATE FUNCTION dibs_take_content(job_id text, call_id text, new_headers text, call_seq bigint) RETURNS void
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    call dibs_calls;
    job_seq bigint;
BEGIN
    SELECT * INTO call FROM dibs_calls WHERE id = call_id;
    UPDATE dibs_calls
    SET body = call.body, content_type = call.content_type, properties = call.properties, private = call.private,
        headers = new_headers
    WHERE id = job_id RETURNING seq INTO job_seq;
    UPDATE dibs_states SET last_call = call_seq WHERE seq = job_seq;
    DELETE FROM dibs_bodies WHERE job = job_id;
    INSERT INTO dibs_bodies (job, body) SELECT job_id, body FROM dibs_bodies WHERE job = call_id;
    DELETE FROM dibs_tags WHERE job = job_id;
    INSERT INTO dibs_tags (job, name, text) SELECT job_id, name, text FROM dibs_tags WHERE job = call_id;
END $$;

CREATE FUNCTION dibs_note_blocked(queues text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO dibs_blocked_queues
    SELECT DISTINCT queue FROM unnest(queues) AS queue
    WHERE NOT EXISTS (SELECT FROM dibs_blocked_queues WHERE name = queue) ORDER BY queue ON CONFLICT DO NOTHING;
END $$;

-- `jobs` has [seq, due, priority, expires, keys, unique key] for each job, and `waiting` has each `WaitingRow`.
CREATE FUNCTION dibs_park(jobs jsonb, waiting jsonb) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    job jsonb;
    blocked text[];
BEGIN
    FOR job IN SELECT jsonb_array_elements(jobs) LOOP
        UPDATE dibs_states
        SET state = -1, due = (job ->> 1)::bigint, priority = (job ->> 2)::integer,
            lane = dibs_lane((job ->> 2)::integer), keys = job ->> 4, unique_key = job ->> 5
        WHERE seq = (job ->> 0)::bigint;
        UPDATE dibs_calls SET expires = (job ->> 3)::bigint
        WHERE seq = (job ->> 0)::bigint AND expires IS DISTINCT FROM (job ->> 3)::bigint;
        DELETE FROM dibs_waiting WHERE place = (job ->> 0)::bigint;
    END LOOP;
    WITH added AS (
        INSERT INTO dibs_waiting (place, of_queue, rank, not_before, deadline, line, fair, turn)
        SELECT (w ->> 0)::bigint, w ->> 1, (w ->> 2)::integer, (w ->> 4)::bigint, (w ->> 5)::bigint, w ->> 6,
               w ->> 7, (w ->> 8)::bigint
        FROM jsonb_array_elements(waiting) AS w RETURNING of_queue, line)
    SELECT array_agg(of_queue) INTO blocked FROM added WHERE line NOT IN ('', chr(3));
    PERFORM dibs_note_blocked(blocked) WHERE blocked IS NOT NULL;
END $$;

-- Reading the lines
--
-- While an old snapshot exists, the indexes keep an entry for every job that has passed. So each scan starts at a
-- bookmark: what the worker saw first at its last look, or else a row that was written since.

-- The oldest transaction whose rows are visible now, but may not have been in the snapshot `seen`.
CREATE FUNCTION dibs_gate_since(seen text) RETURNS xid8 LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(
        (SELECT min(x) FROM pg_snapshot_xip(seen::pg_snapshot) AS x WHERE pg_visible_in_snapshot(x, pg_current_snapshot())),
        pg_snapshot_xmax(seen::pg_snapshot), '0');
END $$;

-- Whether a job may have been parked in this queue since the snapshot `seen`.
CREATE FUNCTION dibs_gate_news(q text, seen text) RETURNS boolean LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    since xid8 := dibs_gate_since(seen);
BEGIN
    RETURN (SELECT true FROM dibs_waiting WHERE of_queue = q AND xid >= since ORDER BY xid LIMIT 1) IS NOT NULL;
END $$;

-- The jobs of one priority in a line, from a turn and a place on, as [turn, seq, it is not its own queue, keys].
CREATE FUNCTION dibs_line(q text, of_line text, of_rank integer, first_turn bigint, start bigint, most integer)
RETURNS json LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT coalesce(
            (SELECT json_build_array(coalesce(turn, 0), place, queue <> q, keys) FROM dibs_states
             WHERE seq = place AND state + 0 = -1),
            json_build_array(coalesce(turn, 0), place, false, NULL))
        FROM dibs_waiting
        WHERE of_queue = q AND line = of_line AND rank = of_rank AND (coalesce(turn, 0), place + 0) >= (first_turn, start)
        ORDER BY coalesce(turn, 0), place + 0 LIMIT most));
END $$;

-- The jobs that hold keys, as [seq, keys]. `known` has those that did in the snapshot `seen`.
CREATE FUNCTION dibs_read_holders(seen text, known bigint[]) RETURNS json LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    since xid8 := dibs_gate_since(seen);
    newer bigint[] := ARRAY(SELECT seq FROM dibs_states WHERE state = 2 AND keys IS NOT NULL AND xid >= since ORDER BY xid);
BEGIN
    RETURN to_json(ARRAY(
        SELECT json_build_array(seq, keys) FROM dibs_states
        WHERE seq = ANY (known || newer) AND state + 0 = 2 AND receipt + 0 >= 1::bigint << 40 AND keys IS NOT NULL));
END $$;

-- The fields of `QueueLook`. `mark` has those of `_Bookmark`. Lines that begin with the character 1 or 2 are left out.
CREATE FUNCTION dibs_look_at_queue(q text, mark jsonb, of_due integer, of_key integer) RETURNS json
LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    since xid8 := dibs_gate_since(mark ->> 0);
    first_due bigint;
    first_deadline bigint;
    parts json;
    has_resting boolean;
    has_behind boolean;
    has_turns boolean;
    timers json;
    clocks json;
BEGIN
    WITH starts AS (
        SELECT line, rank, min(turn) AS turn, min(place) AS place, min(not_before) AS due, min(deadline) AS deadline
        FROM ((SELECT line, rank, coalesce(turn, 0) AS turn, place, not_before, deadline FROM dibs_waiting
               WHERE of_queue = q AND xid >= since ORDER BY xid)
              UNION ALL
              SELECT part ->> 0, (part ->> 1)::integer, (part ->> 2)::bigint, (part ->> 3)::bigint, NULL, NULL
              FROM jsonb_array_elements(mark -> 3) AS part) AS known
        GROUP BY line, rank)
    SELECT least(min(due) FILTER (WHERE line IS NULL), (mark ->> 1)::bigint), least(min(deadline), (mark ->> 2)::bigint),
           json_agg(json_build_array(
               line, rank, dibs_line(q, line, rank, turn, place, CASE WHEN line IN ('', chr(3)) THEN of_due ELSE of_key END)
           )) FILTER (WHERE ascii(line) NOT IN (1, 2)),
           bool_or(ascii(line) = 1), bool_or(ascii(line) = 2), bool_or(turn > 0)
    INTO first_due, first_deadline, parts, has_resting, has_behind, has_turns FROM starts;
    IF has_resting OR mark ->> 4 IS NOT NULL OR mark ->> 0 IS NULL THEN
        timers := dibs_read_timers(q, (mark ->> 4)::bigint, since);
    END IF;
    IF has_behind OR (mark -> 5)::boolean THEN
        has_behind := EXISTS (SELECT FROM dibs_held_back(q, '', 1));
    END IF;
    IF has_turns THEN
        clocks := to_json(ARRAY(SELECT json_build_array(rank, clock, shared) FROM dibs_turns WHERE of_queue = q));
    END IF;
    RETURN json_build_array(
        (SELECT not_before FROM dibs_waiting WHERE of_queue = q AND line IS NULL AND not_before >= first_due
         ORDER BY not_before LIMIT 1),
        (SELECT deadline FROM dibs_waiting WHERE of_queue = q AND deadline >= first_deadline ORDER BY deadline LIMIT 1),
        coalesce(parts, '[]'), coalesce((SELECT is_paused = 1 FROM dibs_queues WHERE name = q), false),
        timers, coalesce(has_behind, false), clocks);
END $$;

-- Claiming. These functions skip the rows that another transaction has locked.

CREATE TYPE dibs_place AS (
    place bigint, not_before bigint, turn bigint, rank integer, of_queue text COLLATE "C", fair text COLLATE "C"
);

CREATE FUNCTION dibs_promote_parked(q text, start bigint, moment bigint, most integer) RETURNS SETOF dibs_place
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY
    UPDATE dibs_waiting SET line = '', xid = pg_current_xact_id() WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM dibs_waiting WHERE of_queue = q AND line IS NULL AND not_before BETWEEN start AND moment
        ORDER BY not_before LIMIT most FOR UPDATE SKIP LOCKED))
    RETURNING place, not_before, turn, rank, of_queue, fair;
END $$;

CREATE FUNCTION dibs_move_parked(to_line text, seqs bigint[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    blocked text[];
BEGIN
    WITH moved AS (
        UPDATE dibs_waiting SET line = to_line, xid = pg_current_xact_id() WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM dibs_waiting WHERE place = ANY (seqs) AND coalesce(line, to_line) <> to_line
            FOR UPDATE SKIP LOCKED))
        RETURNING of_queue)
    SELECT array_agg(of_queue) INTO blocked FROM moved;
    PERFORM dibs_note_blocked(blocked) WHERE blocked IS NOT NULL;
END $$;

-- One statement decides, so the rows of a job that was parked again meanwhile are either kept or not seen.
CREATE FUNCTION dibs_remove_stale(seqs bigint[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    DELETE FROM dibs_waiting WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM dibs_waiting
        WHERE place = ANY (seqs) AND (SELECT state FROM dibs_states WHERE seq = place) IS DISTINCT FROM -1
        FOR UPDATE SKIP LOCKED));
END $$;

-- Locks expired jobs, so that no merge extends them before they are held.
CREATE FUNCTION dibs_find_expired(q text, start bigint, moment bigint, most integer) RETURNS SETOF bigint
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    listed bigint[] := ARRAY(
        SELECT place FROM dibs_waiting WHERE of_queue = q AND deadline >= start AND deadline < moment
        ORDER BY deadline LIMIT most);
    locked bigint[] := ARRAY(SELECT seq FROM dibs_states WHERE seq = ANY (listed) AND state + 0 = -1 FOR UPDATE SKIP LOCKED);
BEGIN
    PERFORM dibs_remove_stale(listed);
    RETURN QUERY SELECT seq FROM dibs_calls WHERE seq = ANY (locked) AND expires < moment;
END $$;

-- Waits a moment for these jobs. Otherwise a steady stream of merges would keep a job locked, and it would never start.
CREATE FUNCTION dibs_await_parked(seqs bigint[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off SET lock_timeout = '200ms' AS $$
BEGIN
    PERFORM FROM dibs_states WHERE seq = ANY (seqs) AND state + 0 = -1 FOR UPDATE;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RETURN;
END $$;

-- The [limit, by, cost] of each limit in the JSON of a job's keys.
CREATE FUNCTION dibs_limit(keys text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    found_keys jsonb := replace(keys, chr(92) || 'u0000', chr(92) || 'ufffd');
BEGIN
    RETURN to_jsonb(ARRAY(
        SELECT jsonb_build_array(coalesce(one ->> 'limit', ''), coalesce(one ->> 'by', ''), coalesce(one -> 'cost', '1'))
        FROM jsonb_array_elements(jsonb_build_array(found_keys) || coalesce(found_keys -> 'more', '[]')) AS one));
END $$;

-- Starts those of these jobs that are still parked, and due or expired. An expired job holds no keys.
-- A debounced call can give a job other limit keys and costs, which the claim has not checked. So `limits` has the
-- value of dibs_limit that the claim saw, by seq.
CREATE FUNCTION dibs_hold_parked(seqs bigint[], q text, new_receipt bigint, moment bigint, limits jsonb)
RETURNS SETOF dibs_claimed LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    locked bigint[];
    expired bigint[];
    held bigint[];
BEGIN
    PERFORM FROM dibs_workers WHERE id = new_receipt >> 40 FOR KEY SHARE;
    -- Behind a pooler a connection can outlast a crash, after which xids are used again and its bookmarks miss holders.
    IF NOT FOUND OR (dibs_session(new_receipt >> 40)).boot IS NULL OR (SELECT is_paused = 1 FROM dibs_queues WHERE name = q) THEN
        RETURN;
    END IF;
    FOR attempt IN 1..2 LOOP
        locked := ARRAY(SELECT seq FROM dibs_states WHERE seq = ANY (seqs) AND state + 0 = -1 FOR UPDATE SKIP LOCKED);
        EXIT WHEN attempt = 2 OR cardinality(locked) = cardinality(seqs);
        PERFORM dibs_await_parked(seqs);
    END LOOP;
    expired := ARRAY(SELECT seq FROM dibs_calls WHERE seq = ANY (locked) AND expires < moment);
    WITH started_jobs AS (
        UPDATE dibs_states
        SET state = 2, receipt = new_receipt, started = moment, queue = q, due = nullif(due, 0),
            xid = pg_current_xact_id(), keys = CASE WHEN seq <> ALL (expired) THEN keys END,
            unique_key = CASE WHEN seq <> ALL (expired) THEN unique_key END
        WHERE seq = ANY (locked) AND (due <= moment OR seq = ANY (expired))
            AND (last_call IS NULL OR NOT limits ? seq::text OR limits -> seq::text = dibs_limit(keys))
        RETURNING seq)
    SELECT array_agg(seq) INTO held FROM started_jobs;
    PERFORM dibs_remove_stale(seqs);
    RETURN QUERY SELECT job.* FROM unnest(held) AS wanted, LATERAL (
        SELECT id, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since, keep, private, task,
               content_type, headers, properties, error, body, seq, returns
        FROM dibs_jobs WHERE seq = wanted AND state + 0 = 2 LIMIT 1) AS job;
END $$;
