-- How Python stores jobs, each time with one statement. enqueueing.py and fast_path.py call these functions.
--
-- The SET clauses pin the plans, also for the functions that these call. A queue's statistics are nearly always wrong:
-- they date from when it was empty. For the same reason there are no joins, only lookups by key.

CREATE FUNCTION dibs_lane(priority integer) RETURNS smallint LANGUAGE sql IMMUTABLE
RETURN (2 * least(greatest(priority, 0), 9))::smallint;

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

-- The next two take the usual enqueues on dibs' own connection, at READ COMMITTED. They store and answer as
-- dibs_enqueue_batch does, but take typed parameters: JSON would cost the server more than the insertion.

-- It waits for locks for `lock_timeout`, and leaves `commit_timeout` in force. An assignment is cheaper than PERFORM.
CREATE FUNCTION dibs_enqueue_one(
    job_id text, enqueued bigint, body bytea, body_apart bytea, headers text,
    queue text, priority integer, keep bigint, task text, content_type text,
    state integer, due bigint, expires bigint, private integer, properties text,
    tags jsonb, is_new_queue boolean, wakes boolean, commit_timeout text, lock_timeout text
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    ignored text := set_config('lock_timeout', lock_timeout, true);
    is_first boolean := pg_current_xact_id_if_assigned() IS NULL;
    made bigint;
BEGIN
    INSERT INTO dibs_calls (id, enqueued, body, headers, task, content_type, expires, private, properties)
    VALUES (job_id, enqueued, body, headers, task, content_type, expires, private, properties)
    ON CONFLICT (id) DO NOTHING RETURNING seq INTO made;
    IF made IS NULL THEN
        ignored := set_config('lock_timeout', commit_timeout, true);
        RETURN jsonb_build_object('taken', ARRAY[job_id]);
    END IF;
    INSERT INTO dibs_states (seq, queue, priority, lane, keep, state, due)
    VALUES (made, queue, priority, dibs_lane(priority), keep, state, due);
    IF body_apart IS NOT NULL THEN
        INSERT INTO dibs_bodies (job, body) VALUES (job_id, body_apart);
    END IF;
    IF is_new_queue OR tags IS NOT NULL THEN
        ignored := dibs_add_queue_and_tags(queue, is_new_queue, tags);
    END IF;
    IF wakes AND is_first THEN  -- one lock needs no counting
        ignored := dibs_wake_uncounted(queue);
    ELSIF wakes THEN
        ignored := dibs_wake(queue);
    END IF;
    ignored := set_config('lock_timeout', commit_timeout, true);
    RETURN '{}';
END $$;

-- Stores jobs that differ only in id, time, body and headers. Their bodies are joined. For many jobs, a subtransaction
-- is cheaper than ON CONFLICT, which searches the index twice and logs each row twice.
CREATE FUNCTION dibs_enqueue_alike(
    ids text[], times bigint[], bodies bytea, starts integer[], sizes integer[], headers text[],
    queue text, priority integer, keep bigint, task text, content_type text,
    state integer, due bigint, expires bigint, private integer, properties text,
    tags jsonb, is_new_queue boolean, wakes boolean
) RETURNS text LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    lane smallint := dibs_lane(priority);
    violated text;
BEGIN
    WITH made AS (
        INSERT INTO dibs_calls (id, enqueued, body, headers, task, content_type, expires, private, properties)
        SELECT unnest(ids), unnest(times), substr(bodies, unnest(starts), unnest(sizes)), unnest(headers),
               task, content_type, expires, private, properties
        RETURNING seq)
    INSERT INTO dibs_states (seq, queue, priority, lane, keep, state, due)
    SELECT seq, queue, priority, lane, keep, state, due FROM made;
    PERFORM dibs_add_queue_and_tags(queue, is_new_queue, tags);
    PERFORM dibs_wake(queue) WHERE wakes;
    RETURN '{}';
EXCEPTION WHEN unique_violation THEN
    GET STACKED DIAGNOSTICS violated = CONSTRAINT_NAME;
    IF violated LIKE '%pkey' THEN  -- not an id: a partial restore has left a sequence behind
        RAISE;
    END IF;
    RETURN jsonb_build_object('taken', ARRAY(SELECT id FROM dibs_calls WHERE id = ANY (ids)));
END $$;

CREATE FUNCTION dibs_add_queue_and_tags(queue text, is_new_queue boolean, tags jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF is_new_queue THEN
        INSERT INTO dibs_queues (name, is_paused) VALUES (queue, 0) ON CONFLICT DO NOTHING;
    END IF;
    IF tags IS NOT NULL THEN
        INSERT INTO dibs_tags (job, name, text)
        SELECT tag->>0, tag->>1, decode(tag->>2, 'base64') FROM jsonb_array_elements(tags) AS tag;
    END IF;
END $$;

-- Compresses this transaction's large values with this method, unless a column has its own.
CREATE FUNCTION dibs_prefer_compression(method text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('default_toast_compression', method, true);
EXCEPTION WHEN invalid_parameter_value THEN
    NULL;  -- the server was built without it
END $$;
