-- The jobs. A job has one row in dibs_calls, and one in either dibs_states or dibs_finished. The view dibs_jobs joins
-- them. Times are ms since 1970 by the server's clock. Queue names include the namespace.

-- The part of a job that no claim changes, so a body is written once.
CREATE TABLE dibs_calls (
    seq           bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,  -- a retry or a replay gets a new one
    enqueued      bigint,
    expires       bigint,
    unknown_since bigint,
    attempt       bigint NOT NULL DEFAULT 1,
    crashes       bigint NOT NULL DEFAULT 0,
    suspect       smallint NOT NULL DEFAULT 0,  -- 1: it runs alone
    private       smallint NOT NULL DEFAULT 0,  -- 1: body, result and error are shown to nobody
    id            text COLLATE "C" NOT NULL UNIQUE,
    task          text COLLATE "C",
    content_type  text,
    headers       text,                         -- JSON; NULL for none
    properties    text,                         -- JSON; NULL for none
    error         text,                         -- what the last failure said
    body          bytea NOT NULL                -- empty if it is in dibs_bodies
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);

-- The jobs that may still run. Every job leaves dead rows here, so vacuum must not wait for a share of the table.
CREATE TABLE dibs_states (
    seq         bigint PRIMARY KEY,
    xid         xid8 NOT NULL DEFAULT pg_current_xact_id(),  -- the transaction that made it ready or delayed
    keep        bigint NOT NULL,                -- ms for which it is remembered when it is done or cancelled
    due         bigint,
    receipt     bigint,                         -- worker << 40 | number of its claim; below 1 << 40: it is being moved
    started     bigint,                         -- of the present or the last run
    ended       bigint,                         -- when it died
    last_call   bigint,                         -- debounced: the seq of the merged call whose arguments it has
    priority    integer NOT NULL,
    returns     integer NOT NULL DEFAULT 0,
    state       smallint NOT NULL CHECK (state < 4),  -- 0 ready, 1 delayed or parked, 2 running, 3 dead
    lane        smallint NOT NULL,              -- twice the priority, plus 1 if it was requeued
    queue       text COLLATE "C" NOT NULL,
    worker      text,                           -- host:pid, of the last run
    reason      text,                           -- the dead only
    death_error text,                           -- the dead only
    error_group text COLLATE "C",               -- the dead only; NULL if a move has stored it
    keys        text,                           -- these two of a unique or limited job; see gate.sql
    unique_key  text COLLATE "C"
) WITH (
    vacuum_truncate = off, vacuum_index_cleanup = on, autovacuum_vacuum_cost_delay = 0,
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000
);
CREATE INDEX dibs_ready ON dibs_states (queue, lane DESC, xid, seq) WHERE state = 0;
CREATE INDEX dibs_by_due ON dibs_states (state, queue, due, seq) WHERE state IN (1, -1, -2, -3);
CREATE INDEX dibs_newly_delayed ON dibs_states (queue, xid) WHERE state = 1;
CREATE INDEX dibs_running ON dibs_states (receipt) WHERE state = 2;
CREATE INDEX dibs_dead ON dibs_states (queue, ended, seq) INCLUDE (error_group) WHERE state = 3;

-- The done and cancelled jobs that are still kept.
CREATE TABLE dibs_finished (
    seq      bigint PRIMARY KEY,
    keep     bigint NOT NULL,
    due      bigint,
    started  bigint,
    ended    bigint NOT NULL,
    priority integer NOT NULL,
    returns  integer NOT NULL,
    state    smallint NOT NULL CHECK (state >= 4),  -- 4 done, 5 cancelled
    queue    text COLLATE "C" NOT NULL,
    worker   text,
    note     text,                              -- why the result, or the body, is not kept
    result   bytea                              -- JSON
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
-- In the order of pruning.
CREATE INDEX dibs_over ON dibs_finished (state, (ended + keep));

-- Bodies of over 16 KiB.
CREATE TABLE dibs_bodies (
    job  text COLLATE "C" PRIMARY KEY,
    body bytea NOT NULL
);

-- For reading. The planner skips a table whose CHECK rules out the wanted states, and dibs_calls if none of its
-- columns is used. It can do so only while each branch of the union is one table without a condition.
CREATE VIEW dibs_jobs AS
SELECT seq, id, queue, state, priority, due, expires, receipt, returns, attempt, crashes, suspect, enqueued,
       unknown_since, keep, private, started, ended, worker, task, content_type, headers, properties, error, reason,
       death_error, note, result, body, lane, xid, error_group
FROM (
    SELECT seq, queue, state, priority, due, receipt, returns, keep, started, ended, worker, reason, death_error,
           NULL::text AS note, NULL::bytea AS result, lane, xid, error_group
    FROM dibs_states
    UNION ALL
    SELECT seq, queue, state, priority, due, NULL::bigint, returns, keep, started, ended, worker, NULL::text,
           NULL::text, note, result, NULL::smallint, NULL::xid8, NULL::text COLLATE "C"
    FROM dibs_finished
) AS states LEFT JOIN dibs_calls USING (seq);

-- The columns of a delivery.
CREATE TYPE dibs_claimed AS (
    id text, priority integer, due bigint, expires bigint, attempt bigint, crashes bigint, suspect smallint,
    enqueued bigint, unknown_since bigint, keep bigint, private smallint, task text, content_type text, headers text,
    properties text, error text, body bytea, seq bigint, returns integer
);

CREATE FUNCTION dibs_lane(priority integer) RETURNS smallint LANGUAGE sql IMMUTABLE
RETURN (2 * least(greatest(priority, 0), 9))::smallint;
