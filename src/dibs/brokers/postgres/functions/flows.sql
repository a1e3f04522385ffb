-- How new flows are stored, and pending jobs are taken out for their release. brokers/flows/ has the rules.

-- Stores the members of new flows, and returns the places of their rows. If some ids have a row, it returns those and
-- stores none. new_flows.py has the format. No input of a new step has ended.
CREATE FUNCTION dibs_add_members(members jsonb, OUT places tid[], OUT taken text[]) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    ids text[];
BEGIN
    WITH alike AS MATERIALIZED (
        SELECT one->>0 AS flow, (one->1)::bigint AS version, one->>2 AS state, one->>3 AS task, one->>4 AS queue,
               (one->5)::bigint AS changed, (one->6)::integer AS waits, (one->7)::integer AS inputs, one->8 AS jobs
        FROM jsonb_array_elements(members) AS one),
    made AS (
        INSERT INTO dibs_members (
            job, flow, version, state, task, queue, changed, waits, inputs, awaited, dead, cancelled, needed_dead,
            needed_cancelled, detail)
        SELECT id, flow, version, state, task, queue, changed, waits, inputs, inputs, 0, 0, 0, 0, ''
        FROM alike, jsonb_array_elements_text(jobs) AS id
        ORDER BY id COLLATE "C"  -- transactions that meet ids in the same order cannot deadlock
        ON CONFLICT (job) DO NOTHING RETURNING job, ctid)
    SELECT array_agg(job), array_agg(ctid) INTO ids, places FROM made;
    IF coalesce(cardinality(ids), 0) < (SELECT sum(jsonb_array_length(one->8)) FROM jsonb_array_elements(members) AS one)
    THEN
        DELETE FROM dibs_members WHERE ctid = ANY (places);
        taken := ARRAY(
            SELECT jsonb_array_elements_text(one->8) FROM jsonb_array_elements(members) AS one EXCEPT SELECT unnest(ids));
    END IF;
END $$;

-- The same at a stricter level than READ COMMITTED, where a member that is newer than the snapshot causes an error.
CREATE FUNCTION dibs_add_members_in_snapshot(members jsonb, OUT places tid[], OUT taken text[]) LANGUAGE plpgsql AS $$
DECLARE
    id text;
BEGIN
    SELECT * INTO places, taken FROM dibs_add_members(members);
EXCEPTION WHEN serialization_failure THEN
    FOR id IN SELECT jsonb_array_elements_text(one->8) FROM jsonb_array_elements(members) AS one LOOP
        BEGIN
            INSERT INTO dibs_members (
                job, flow, version, state, task, queue, changed, waits, inputs, awaited, dead, cancelled, needed_dead,
                needed_cancelled, detail)
            VALUES (id, '', 0, '', '', '', 0, 0, 0, 0, 0, 0, 0, 0, '');
            RAISE raise_exception;  -- rolls the insert back
        EXCEPTION
            WHEN unique_violation THEN taken := taken || id;
            WHEN raise_exception THEN NULL;
        END;
    END LOOP;
    IF taken IS NULL THEN
        RAISE;
    END IF;
END $$;

-- Does as dibs_insert for jobs among which are new flows. No other transaction can know these, so it locks none.
CREATE FUNCTION dibs_insert_flows(batch jsonb) RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    new jsonb := batch->'flows';
    places tid[];
    taken text[];
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        SELECT * INTO places, taken FROM dibs_add_members(new->'members');
        taken := coalesce(taken, dibs_insert(batch));
    ELSE
        SELECT * INTO places, taken FROM dibs_add_members_in_snapshot(new->'members');
        taken := coalesce(taken, dibs_insert_in_snapshot(batch));
    END IF;
    IF taken IS NOT NULL THEN
        DELETE FROM dibs_members WHERE ctid = ANY (places);
        RETURN taken;
    END IF;
    WITH alike AS MATERIALIZED (
        SELECT one->>0 AS job, (one->1)::smallint AS must_succeed, (one->2)::smallint AS needs_result,
               (one->3)::integer AS first, one->4 AS inputs
        FROM jsonb_array_elements(new->'inputs') AS one)
    INSERT INTO dibs_inputs (job, place, input, must_succeed, needs_result)
    SELECT job, first + number - 1, input, must_succeed, needs_result
    FROM alike, jsonb_array_elements_text(inputs) WITH ORDINALITY AS edge (input, number);
    -- The row exists only if an earlier flow had this id, and a part of it is not pruned yet.
    INSERT INTO dibs_flows AS known (flow, namespace, members, unfinished, pending, stalled, changed)
    SELECT one->>0, one->>1, (one->2)::bigint, (one->3)::bigint, (one->4)::bigint, 0, (one->6)::bigint
    FROM jsonb_array_elements(new->'flows') AS one
    ON CONFLICT (flow) DO UPDATE SET members = known.members + excluded.members, changed = excluded.changed,
        unfinished = known.unfinished + excluded.unfinished, pending = known.pending + excluded.pending;
    RETURN NULL;
END $$;

-- Deletes the pending and stalled jobs among these, and returns their rows. It is a function because
-- planning the statement takes longer than running it. The plus sign rules out the indexes of the states.
CREATE FUNCTION dibs_take_pending(ids text[]) RETURNS TABLE (
    id text, priority integer, due bigint, expires bigint, attempt bigint, crashes bigint, suspect smallint,
    enqueued bigint, unknown_since bigint, keep bigint, private smallint, task text, content_type text, headers text,
    properties text, error text, body bytea, queue text, state smallint, started bigint, ended bigint, worker text,
    reason text, death_error text
) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH gone AS (
        DELETE FROM dibs_states
        WHERE seq = ANY (ARRAY(SELECT seq FROM dibs_calls WHERE id = ANY (ids))) AND +state IN (-2, -3)
        RETURNING *),
    calls AS (DELETE FROM dibs_calls WHERE seq = ANY (ARRAY(SELECT seq FROM gone)) RETURNING id),
    bodies AS (DELETE FROM dibs_bodies WHERE job = ANY (ARRAY(SELECT id FROM calls)))
    SELECT id, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since, keep, private, task,
           content_type, headers, properties, error,
           CASE WHEN length(body) > 0 THEN body
                ELSE coalesce((SELECT apart.body FROM dibs_bodies AS apart WHERE job = id), body) END,
           queue, state, started, ended, worker, reason, death_error
    FROM gone, LATERAL (SELECT * FROM dibs_calls WHERE seq = gone.seq LIMIT 1) AS call ORDER BY gone.seq;
END $$;
