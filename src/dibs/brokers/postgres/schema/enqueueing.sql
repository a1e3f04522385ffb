-- The usual enqueues on dibs' own connection, at READ COMMITTED. They store and answer as dibs_enqueue_batch does, but take
-- typed parameters: JSON would cost the server more than the insertion. fast_path.py calls them.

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
