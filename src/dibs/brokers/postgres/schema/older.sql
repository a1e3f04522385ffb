-- Functions that a newer one has superseded. Older releases call them, and so does the first definition of
-- dibs_enqueue in public.sql. They stay as they were released. The comment above each successor describes the work.

-- Superseded by dibs_enqueue_2. caller/transaction.py calls it in a schema that lacks that function.
CREATE FUNCTION dibs_enqueue_1(request text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    batch jsonb := request;
    head jsonb := batch->'jobs'->0;
    made bigint;
    taken text[];
BEGIN
    IF batch->>'installation' <> dibs_installation_1() THEN
        RETURN '{"is_elsewhere": true}';
    END IF;
    IF batch ? 'flows' THEN
        taken := dibs_insert_flows_1(batch);
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        taken := dibs_insert_in_snapshot_1(batch);
    ELSIF jsonb_array_length(batch->'jobs') = 1 AND jsonb_array_length(head) = 8 THEN
        -- One plain job is the most common call. Simple statements take a quarter off the server's time for it.
        INSERT INTO dibs_calls (id, enqueued, body, task, content_type)
        VALUES (head->>0, (head->>1)::bigint, decode(head->>2, 'base64'), head->>6, head->>7)
        ON CONFLICT (id) DO NOTHING RETURNING seq INTO made;
        IF FOUND THEN
            INSERT INTO dibs_states (seq, queue, priority, lane, keep, state)
            VALUES (made, head->>3, (head->4)::integer, dibs_lane_1((head->4)::integer), (head->5)::bigint, 0);
        ELSE
            taken := ARRAY[head->>0];
        END IF;
    ELSE
        taken := dibs_insert_1(batch);  -- without a subtransaction: over 64 of them slow the whole server down
    END IF;
    IF taken IS NOT NULL THEN
        RETURN jsonb_build_object('taken', taken);
    END IF;
    IF batch->'queues' IS NOT NULL THEN
        INSERT INTO dibs_queues (name) SELECT jsonb_array_elements_text(batch->'queues') ON CONFLICT DO NOTHING;
    END IF;
    IF batch->'bodies' IS NOT NULL THEN
        INSERT INTO dibs_bodies (job, body)
        SELECT apart->>0, decode(apart->>1, 'base64') FROM jsonb_array_elements(batch->'bodies') AS apart;
    END IF;
    IF batch->'tags' IS NOT NULL THEN
        INSERT INTO dibs_tags (job, name, text)
        SELECT tag->>0, tag->>1, decode(tag->>2, 'base64') FROM jsonb_array_elements(batch->'tags') AS tag;
    END IF;
    PERFORM dibs_wake_1(queue) FROM jsonb_array_elements_text(batch->'wake') AS queue;
    RETURN '{}';
END $$;

-- Superseded by dibs_claimed_3.
CREATE TYPE dibs_claimed_1 AS (
    id text, priority integer, due bigint, expires bigint, attempt bigint, crashes bigint, suspect smallint,
    enqueued bigint, unknown_since bigint, keep bigint, private smallint, task text, content_type text, headers text,
    properties text, error text, body bytea, seq bigint, returns integer
);

-- Superseded by dibs_claim_3.
CREATE FUNCTION dibs_claim_1(of_queue text, wanted integer, new_receipt bigint, now_ms bigint, bookmark text)
RETURNS SETOF dibs_claimed_1 LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    mark dibs_bookmark_1 := dibs_look_1(of_queue, bookmark::dibs_bookmark_1);
    head dibs_head_1;
    got integer;
    last dibs_claimed_1;
BEGIN
    <<taking>>
    BEGIN
        EXIT taking WHEN mark.due > now_ms AND cardinality(mark.heads) = 0;
        EXIT taking WHEN EXISTS (SELECT FROM dibs_queues WHERE name = of_queue AND paused = 1);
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
                WHERE state = 1 AND queue = of_queue AND due BETWEEN mark.due AND least(now_ms, 32503679999999)
                ORDER BY due LIMIT greatest(wanted, 1000) FOR UPDATE SKIP LOCKED));
            mark := dibs_look_1(of_queue, mark);
        END IF;
        FOREACH head IN ARRAY mark.heads LOOP
            RETURN QUERY
            WITH taken AS (
                -- ARRAY runs its query once. With IN, the planner may repeat it and take too many.
                UPDATE dibs_states SET state = 2, receipt = new_receipt, started = now_ms WHERE ctid = ANY (ARRAY(
                    SELECT ctid FROM dibs_states
                    WHERE state = 0 AND queue = of_queue AND lane = head.lane AND (xid, seq) >= (head.xid, head.seq)
                    ORDER BY xid, seq LIMIT wanted FOR UPDATE SKIP LOCKED))
                RETURNING seq, priority, due, keep, returns)
            SELECT id, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since, keep, private,
                   task, content_type, headers, properties, error,
                   CASE WHEN length(body) > 0 THEN body
                        ELSE coalesce((SELECT apart.body FROM dibs_bodies AS apart WHERE job = id), body) END,
                   taken.seq, returns
            FROM taken, LATERAL (SELECT * FROM dibs_calls WHERE seq = taken.seq LIMIT 1) AS call;
            GET DIAGNOSTICS got = ROW_COUNT;
            wanted := wanted - got;
            EXIT WHEN wanted = 0;
        END LOOP;
    END;
    last.id := mark;
    last.priority := (EXISTS (SELECT FROM dibs_pauses WHERE namespace >= ''))::integer;
    RETURN NEXT last;
END $$;

-- Superseded by dibs_suspects_2.
CREATE FUNCTION dibs_suspects_1(me bigint, judges_locks boolean, is_new boolean)
RETURNS TABLE (suspect bigint, last_beat text) LANGUAGE plpgsql AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    mine dibs_sessions := dibs_session_1(me);
    leases integer := CASE WHEN moment > mine.beat + mine.lease / 3 THEN NULL
                           WHEN moment > mine.steady + mine.lease THEN 1 WHEN is_new THEN 4 END;
    its dibs_sessions;
BEGIN
    FOR suspect IN SELECT id FROM dibs_workers WHERE id <> me LOOP
        its := dibs_session_1(suspect);
        last_beat := its.beat;
        IF judges_locks AND dibs_is_unlocked_1(its)
            OR moment > greatest(its.beat, pg_postmaster_start_time()) + its.lease * leases
            OR its.worker IS NULL AND leases = 1 THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END $$;

-- Superseded by dibs_look_at_gate_2.
CREATE FUNCTION dibs_look_at_gate_1(marks jsonb, seen text, known bigint[], of_due integer, of_key integer) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN json_build_array(
        CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN pg_current_snapshot()::text END,
        (SELECT coalesce(json_object_agg(key, dibs_look_at_queue_1(key, value, of_due, of_key)), '{}') FROM jsonb_each(marks)),
        dibs_holders_1(seen, known));
END $$;

-- Superseded by dibs_lock_offered_1, which takes the same locks.
CREATE FUNCTION dibs_try_keys_1(wanted text[]) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT key FROM unnest(wanted) AS key
    WHERE NOT pg_try_advisory_xact_lock('dibs_waiting'::regclass::integer, hashtext(key) & 1023);
END $$;

-- Superseded by dibs_limit_3.
CREATE FUNCTION dibs_limit_1(keys text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    found_keys jsonb := replace(keys, chr(92) || 'u0000', chr(92) || 'ufffd');
BEGIN
    RETURN jsonb_build_array(coalesce(found_keys ->> 'limit', ''), coalesce(found_keys ->> 'by', ''));
END $$;

-- Superseded by dibs_hold_parked_3.
CREATE FUNCTION dibs_hold_parked_1(seqs bigint[], q text, new_receipt bigint, moment bigint, limits jsonb)
RETURNS SETOF dibs_jobs LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
DECLARE
    locked bigint[];
    expired bigint[];
    held bigint[];
BEGIN
    PERFORM FROM dibs_workers WHERE id = new_receipt >> 40 FOR KEY SHARE;
    -- Behind a pooler a connection can outlast a crash, after which xids are used again and its bookmarks miss holders.
    IF NOT FOUND OR (dibs_session_1(new_receipt >> 40)).boot IS NULL OR (SELECT paused = 1 FROM dibs_queues WHERE name = q) THEN
        RETURN;
    END IF;
    FOR attempt IN 1..2 LOOP
        locked := ARRAY(SELECT seq FROM dibs_states WHERE seq = ANY (seqs) AND state + 0 = 1 FOR UPDATE SKIP LOCKED);
        EXIT WHEN attempt = 2 OR cardinality(locked) = cardinality(seqs);
        PERFORM dibs_await_parked_1(seqs);
    END LOOP;
    expired := ARRAY(SELECT seq FROM dibs_calls WHERE seq = ANY (locked) AND expires < moment);
    WITH started_jobs AS (
        UPDATE dibs_states
        SET state = 2, receipt = new_receipt, started = moment, queue = q, due = nullif(due - 32503680000000, 0),
            xid = pg_current_xact_id(), keys = CASE WHEN seq <> ALL (expired) THEN keys END,
            unique_key = CASE WHEN seq <> ALL (expired) THEN unique_key END
        WHERE seq = ANY (locked) AND (due - 32503680000000 <= moment OR seq = ANY (expired))
            AND (last_call IS NULL OR NOT limits ? seq::text OR limits -> seq::text = dibs_limit_1(keys))
        RETURNING seq)
    SELECT array_agg(seq) INTO held FROM started_jobs;
    PERFORM dibs_remove_stale_1(seqs);
    RETURN QUERY SELECT job.* FROM unnest(held) AS wanted, LATERAL (
        SELECT * FROM dibs_jobs WHERE seq = wanted AND state + 0 = 2 LIMIT 1) AS job;
END $$;

-- Superseded by dibs_unique_key_2.
CREATE FUNCTION dibs_unique_key_1(namespace text, task text, entry jsonb, arguments jsonb, headers jsonb)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    parts jsonb := entry->'unique_parts';
    part jsonb;
    given text;
    others jsonb := arguments;
    texts text[] := ARRAY[to_json(namespace)::text, to_json(task)::text];
    labels text[] := '{}';
    label text;
BEGIN
    FOR place IN 0 .. jsonb_array_length(parts) - 1 LOOP
        part := parts->place;
        given := CASE WHEN part ? 'is_header' THEN coalesce(headers->(part->>'name'), 'null')
                      ELSE arguments->(part->>'name') END;
        IF given IS NULL OR given COLLATE "C" !~ format('^(?:%s)$', part->>'pattern') THEN
            RETURN NULL;
        END IF;
        texts := texts || given;
        labels := labels || format('%s=%s', part->>'name', left(given, 120));
        others := others - (part->>'name');
    END LOOP;
    IF entry ? 'is_unique_by_all' AND others <> '{}' THEN
        RETURN NULL;
    END IF;
    label := CASE WHEN entry ? 'is_private' THEN 'private' ELSE array_to_string(labels, ', ') END;
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'unique', left(encode(sha256(convert_to('[' || array_to_string(texts, ',') || ']', 'UTF8')), 'hex'), 32),
        'unique_label', CASE WHEN length(label) > 120 THEN left(label, 119) || chr(8230) ELSE label END,
        'is_derived', nullif(entry ? 'is_private' OR parts->0->>'name' = 'key', false),
        'skips', entry->'skips', 'debounce', entry->'debounce', 'max_wait', entry->'max_wait'));
END $$;

-- Superseded by dibs_enqueue_call_3.
CREATE FUNCTION dibs_enqueue_call_1(task text, arguments jsonb, options jsonb) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    now_ms bigint := floor(date_part('epoch', clock_timestamp()) * 1000);
    stamp text := lpad(to_hex(now_ms), 12, '0');
    job_id text := coalesce(  -- a UUID of version 7
        options->>'id', left(stamp, 8) || '-' || right(stamp, 4) || '-7' || substr(gen_random_uuid()::text, 16));
    prefix text := coalesce(nullif(options->>'namespace', '') || '.', '');
    headers jsonb := coalesce(nullif(options->'headers', 'null'), '{}');
    body bytea := convert_to('{"args":[],"kwargs":' || arguments::text || '}', 'UTF8');
    entry jsonb;
    keys jsonb;
    queue text;
    priority integer;
    due bigint;
    is_apart boolean;
    made bigint;
BEGIN
    IF task IS NULL THEN
        PERFORM dibs_refuse_1('the task is NULL. Pass its name.');
    ELSIF jsonb_typeof(arguments) IS DISTINCT FROM 'object' THEN
        PERFORM dibs_refuse_1(format(
            'the arguments must be a JSON object with the names of the parameters, not %s.',
            coalesce('a JSON ' || jsonb_typeof(arguments), 'NULL')));
    ELSIF length(body) > 134217728 THEN
        PERFORM dibs_refuse_1('the arguments have over 128 MiB. Store large data elsewhere and pass a reference.');
    ELSIF options NOT IN ('{}', 'null') THEN
        PERFORM dibs_check_options_1(options);
    END IF;

    SELECT known.entry INTO entry FROM dibs_tasks AS known WHERE known.namespace = prefix AND known.name = task;
    IF NOT FOUND THEN
        entry := '{}';
        PERFORM dibs_check_name_1('task', task), dibs_warn_1(format(
            'no worker has registered the task %s, so its job gets the default options. Check the name and the '
            'namespace, or start a worker.', to_json(task)));
    END IF;
    queue := prefix || coalesce(options->>'queue', entry->>'queue', 'default');
    priority := coalesce(options->>'priority', entry->>'priority', '4')::numeric;
    due := now_ms + round((options->>'delay')::numeric * 1000);

    IF entry ? 'unique_parts' THEN
        keys := dibs_unique_key_1(left(prefix, -1), task, entry, arguments, headers);
        IF keys IS NULL THEN
            PERFORM dibs_warn_1(format(
                'this call of the unique task %s is not merged, because SQL cannot compute its key. Pass each of %s '
                'as text, an integer, a UUID, a date, a boolean or null, as its annotation says.',
                to_json(task), entry->'key_names'->'unique'));
        ELSIF keys ? 'debounce' THEN  -- as `start_debounce` in model/merging.py
            keys := keys || jsonb_build_object('called', now_ms, 'first_call', coalesce(due, now_ms));
            due := least(coalesce(due, now_ms) + (keys->'debounce')::bigint, now_ms + 34560000000);
        END IF;
    END IF;
    IF keys IS NOT NULL THEN  -- it is parked until a worker merges it
        headers := headers || jsonb_build_object('dibs-keys', keys);
        due := 32503680000000 + coalesce(due, 0);
    END IF;

    IF options->>'id' IS NOT NULL AND dibs_is_taken_1(job_id) THEN
        RETURN NULL;
    END IF;
    is_apart := length(body) > 16384 AND NOT entry ? 'is_private';
    INSERT INTO dibs_calls (id, enqueued, expires, private, task, content_type, headers, body)
    VALUES (
        job_id, now_ms, now_ms + (entry->'expires')::bigint, (entry ? 'is_private')::integer, task, 'application/json',
        nullif(headers, '{}'), CASE WHEN is_apart THEN '' ELSE body END)
    ON CONFLICT (id) DO NOTHING RETURNING seq INTO made;
    IF made IS NULL THEN
        RETURN NULL;
    END IF;
    INSERT INTO dibs_states (seq, queue, priority, lane, keep, state, due)
    VALUES (
        made, queue, priority, dibs_lane_1(priority), coalesce(entry->>'keep', '86400')::numeric * 1000,
        CASE WHEN due > now_ms THEN 1 ELSE 0 END, due);
    IF is_apart THEN
        INSERT INTO dibs_bodies (job, body) VALUES (job_id, body);
    END IF;
    IF keys IS NOT NULL THEN
        PERFORM dibs_arrive_1(ARRAY[made], ARRAY[queue]);
    END IF;
    IF options->'notify' IS DISTINCT FROM 'false' THEN
        PERFORM dibs_wake_2(queue);
    END IF;
    RETURN job_id;
END $$;

-- Superseded by dibs_enqueue_call_3.
CREATE FUNCTION dibs_enqueue_call_2(task text, arguments jsonb, options jsonb) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    now_ms bigint := floor(date_part('epoch', clock_timestamp()) * 1000);
    stamp text := lpad(to_hex(now_ms), 12, '0');
    job_id text := coalesce(  -- a UUID of version 7
        options->>'id', left(stamp, 8) || '-' || right(stamp, 4) || '-7' || substr(gen_random_uuid()::text, 16));
    prefix text := coalesce(nullif(options->>'namespace', '') || '.', '');
    headers jsonb := coalesce(nullif(options->'headers', 'null'), '{}');
    body bytea := convert_to('{"args":[],"kwargs":' || arguments::text || '}', 'UTF8');
    entry jsonb;
    keys jsonb;
    queue text;
    priority integer;
    due bigint;
    is_apart boolean;
    made bigint;
    ignored text;
BEGIN
    IF task IS NULL THEN
        PERFORM dibs_refuse_1('the task is NULL. Pass its name.');
    ELSIF jsonb_typeof(arguments) IS DISTINCT FROM 'object' THEN
        PERFORM dibs_refuse_1(format(
            'the arguments must be a JSON object with the names of the parameters, not %s.',
            coalesce('a JSON ' || jsonb_typeof(arguments), 'NULL')));
    ELSIF length(body) > 134217728 THEN
        PERFORM dibs_refuse_1('the arguments have over 128 MiB. Store large data elsewhere and pass a reference.');
    ELSIF options NOT IN ('{}', 'null') THEN
        PERFORM dibs_check_options_1(options);
    END IF;

    SELECT known.entry INTO entry FROM dibs_tasks AS known WHERE known.namespace = prefix AND known.name = task;
    IF NOT FOUND THEN
        entry := '{}';
        PERFORM dibs_check_name_1('task', task), dibs_warn_1(format(
            'no worker has registered the task %s, so its job gets the default options. Check the name and the '
            'namespace, or start a worker.', to_json(task)));
    END IF;
    queue := prefix || coalesce(options->>'queue', entry->>'queue', 'default');
    priority := coalesce(options->>'priority', entry->>'priority', '4')::numeric;
    due := now_ms + round((options->>'delay')::numeric * 1000);

    IF entry ? 'has_checkpoints' THEN
        headers := headers || '{"dibs-checkpoint": "{}"}';
    END IF;
    IF entry ? 'selection' THEN
        headers := dibs_add_keys_and_tags_1(left(prefix, -1), task, entry, arguments, headers);
        keys := headers->'dibs-keys';
    END IF;
    IF keys ? 'debounce' THEN  -- as `start_debounce` in model/merging.py
        headers := headers || jsonb_build_object(
            'dibs-keys', keys || jsonb_build_object('called', now_ms, 'first_call', coalesce(due, now_ms)));
        due := least(coalesce(due, now_ms) + (keys->'debounce')::bigint, now_ms + 34560000000);
    END IF;
    IF keys IS NOT NULL THEN  -- it is parked until a worker admits it to the gate
        due := 32503680000000 + coalesce(due, 0);
    END IF;

    IF options->>'id' IS NOT NULL AND dibs_is_taken_1(job_id) THEN
        RETURN NULL;
    END IF;
    is_apart := length(body) > 16384 AND NOT entry ? 'is_private';
    INSERT INTO dibs_calls (id, enqueued, expires, private, task, content_type, headers, body)
    VALUES (
        job_id, now_ms, now_ms + (entry->'expires')::bigint, (entry ? 'is_private')::integer, task, 'application/json',
        nullif(headers, '{}'), CASE WHEN is_apart THEN '' ELSE body END)
    ON CONFLICT (id) DO NOTHING RETURNING seq INTO made;
    IF made IS NULL THEN
        RETURN NULL;
    END IF;
    INSERT INTO dibs_states (seq, queue, priority, lane, keep, state, due)
    VALUES (
        made, queue, priority, dibs_lane_1(priority), coalesce(entry->>'keep', '86400')::numeric * 1000,
        CASE WHEN due > now_ms THEN 1 ELSE 0 END, due);
    IF is_apart THEN
        INSERT INTO dibs_bodies (job, body) VALUES (job_id, body);
    END IF;
    IF keys IS NOT NULL THEN
        INSERT INTO dibs_waiting (place, of_queue, rank, not_before, line) VALUES (made, queue, 0, 0, '!');
    END IF;
    IF keys ? 'is_ordered' THEN
        INSERT INTO dibs_order (limit_key, position, job)
        VALUES ((keys->>'limit') || ':' || (keys->>'by'), made, job_id) ON CONFLICT DO NOTHING;
    END IF;
    IF headers ? 'dibs-tags' AND NOT entry ? 'is_private' THEN
        INSERT INTO dibs_tags (job, name, text)
        SELECT job_id, key, convert_to(value, 'UTF8') FROM jsonb_each_text(headers->'dibs-tags');
    END IF;
    IF options->'notify' IS DISTINCT FROM 'false' THEN
        -- A queue that dibs_wake_2 has listed needs no new count of locks.
        ignored := CASE WHEN queue = ANY (nullif(current_setting('dibs.woken', true), '')::text[])
                        THEN dibs_wake_1(queue) ELSE dibs_wake_2(queue) END;
    END IF;
    RETURN job_id;
END $$;

-- Part of the released dibs_enqueue_call_2. installer.py skips it, because it fails for all but the function's owner.
DO $$
DECLARE
    definition text;
BEGIN
    FOR definition IN
        SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'dibs_enqueue'
            AND oid IN (SELECT objid FROM pg_depend WHERE refobjid = 'dibs_enqueue_call_1'::regproc)
    LOOP
        EXECUTE replace(definition, 'dibs_enqueue_call_1', 'dibs_enqueue_call_2');
    END LOOP;
END $$;
