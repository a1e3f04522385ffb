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
