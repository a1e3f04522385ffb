-- The tables of flows. They have the columns of SQLite's tables, so that both run the same statements.

CREATE TABLE dibs_flows (
    steps      bigint NOT NULL,  -- counts of its members
    unfinished bigint NOT NULL,
    pending    bigint NOT NULL,
    stalled    bigint NOT NULL,
    changed    bigint NOT NULL,
    flow       text COLLATE "C" PRIMARY KEY,
    namespace  text COLLATE "C" NOT NULL
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX dibs_flows_over ON dibs_flows (changed) WHERE unfinished = 0 AND stalled = 0;
CREATE INDEX dibs_flows_open ON dibs_flows (flow) WHERE unfinished > 0 OR stalled > 0;

-- The members of flows. No index has a column that changes, and pages have room, so an update writes no index entry.
CREATE TABLE dibs_steps (
    version          bigint NOT NULL,
    changed          bigint NOT NULL,
    waits            integer NOT NULL,  -- 1: its call has inputs
    inputs           integer NOT NULL,  -- counts of its inputs
    awaited          integer NOT NULL,
    dead             integer NOT NULL,
    cancelled        integer NOT NULL,
    needed_dead      integer NOT NULL,
    needed_cancelled integer NOT NULL,
    job              text COLLATE "C" PRIMARY KEY,
    flow             text COLLATE "C" NOT NULL,
    state            text COLLATE "C" NOT NULL,
    task             text NOT NULL,
    queue            text NOT NULL,     -- without the namespace
    cause            text COLLATE "C",  -- the dead letter that stalls it
    detail           text NOT NULL,     -- why it is dead, or why its result is not kept
    result           bytea              -- JSON
) WITH (fillfactor = 45, vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX dibs_steps_of ON dibs_steps (flow);

CREATE TABLE dibs_inputs (
    place        integer NOT NULL,
    must_succeed smallint NOT NULL,
    needs_result smallint NOT NULL,
    job          text COLLATE "C" NOT NULL,
    input        text COLLATE "C" NOT NULL,  -- the job that it waits for
    PRIMARY KEY (job, place)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX dibs_inputs_of ON dibs_inputs (input);

-- An index of the keys that pending jobs hold.
CREATE TABLE dibs_covers (
    takes_calls smallint NOT NULL,          -- 0: no call is dropped for this job
    job         text COLLATE "C" NOT NULL,
    covered     text COLLATE "C" NOT NULL,  -- a unique key, or that of a limit
    keys        text NOT NULL,              -- JSON
    PRIMARY KEY (job, covered)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX dibs_covers_by_key ON dibs_covers (covered);

-- What is left of large cancels.
CREATE TABLE dibs_cancel_backlog (
    taken bigint NOT NULL,  -- when a process last worked on its inputs, or 0
    stage integer NOT NULL,
    flow  text COLLATE "C" NOT NULL,
    job   text COLLATE "C" NOT NULL,
    PRIMARY KEY (flow, stage, job)
) WITH (vacuum_truncate = off);

-- Stores the steps of new flows, and returns the places of their rows. If some ids have a step, it returns those and
-- stores none. new_flows.py has the format. No input of a new step has ended.
CREATE FUNCTION dibs_add_steps(steps jsonb, OUT places tid[], OUT taken text[]) LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    ids text[];
BEGIN
    WITH alike AS MATERIALIZED (
        SELECT one->>0 AS flow, (one->1)::bigint AS version, one->>2 AS state, one->>3 AS task, one->>4 AS queue,
               (one->5)::bigint AS changed, (one->6)::integer AS waits, (one->7)::integer AS inputs, one->8 AS jobs
        FROM jsonb_array_elements(steps) AS one),
    made AS (
        INSERT INTO dibs_steps (
            job, flow, version, state, task, queue, changed, waits, inputs, awaited, dead, cancelled, needed_dead,
            needed_cancelled, detail)
        SELECT id, flow, version, state, task, queue, changed, waits, inputs, inputs, 0, 0, 0, 0, ''
        FROM alike, jsonb_array_elements_text(jobs) AS id
        ORDER BY id COLLATE "C"  -- transactions that meet ids in the same order cannot deadlock
        ON CONFLICT (job) DO NOTHING RETURNING job, ctid)
    SELECT array_agg(job), array_agg(ctid) INTO ids, places FROM made;
    IF coalesce(cardinality(ids), 0) < (SELECT sum(jsonb_array_length(one->8)) FROM jsonb_array_elements(steps) AS one)
    THEN
        DELETE FROM dibs_steps WHERE ctid = ANY (places);
        taken := ARRAY(
            SELECT jsonb_array_elements_text(one->8) FROM jsonb_array_elements(steps) AS one EXCEPT SELECT unnest(ids));
    END IF;
END $$;

-- The same at a stricter level than READ COMMITTED, where a step that is newer than the snapshot causes an error.
CREATE FUNCTION dibs_add_steps_in_snapshot(steps jsonb, OUT places tid[], OUT taken text[]) LANGUAGE plpgsql AS $$
DECLARE
    id text;
BEGIN
    SELECT * INTO places, taken FROM dibs_add_steps(steps);
EXCEPTION WHEN serialization_failure THEN
    FOR id IN SELECT jsonb_array_elements_text(one->8) FROM jsonb_array_elements(steps) AS one LOOP
        BEGIN
            INSERT INTO dibs_steps (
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
        SELECT * INTO places, taken FROM dibs_add_steps(new->'steps');
        taken := coalesce(taken, dibs_insert(batch));
    ELSE
        SELECT * INTO places, taken FROM dibs_add_steps_in_snapshot(new->'steps');
        taken := coalesce(taken, dibs_insert_in_snapshot(batch));
    END IF;
    IF taken IS NOT NULL THEN
        DELETE FROM dibs_steps WHERE ctid = ANY (places);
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
    INSERT INTO dibs_flows AS known (flow, namespace, steps, unfinished, pending, stalled, changed)
    SELECT one->>0, one->>1, (one->2)::bigint, (one->3)::bigint, (one->4)::bigint, 0, (one->6)::bigint
    FROM jsonb_array_elements(new->'flows') AS one
    ON CONFLICT (flow) DO UPDATE SET steps = known.steps + excluded.steps, changed = excluded.changed,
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
