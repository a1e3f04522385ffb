-- The tables of the queues and the ledger. They may share a file with the user's own, so their names begin with dibs_.
-- The local index of RabbitMQ's ledger has the same tables. A change here needs a step in sqlite/storage/migration.py.

-- One row, which versions.py explains. Every write transaction checks it.
CREATE TABLE dibs_meta (version INTEGER NOT NULL, oldest INTEGER NOT NULL DEFAULT 0) STRICT;

-- Every queue that was ever named, so that an empty one is listed too.
CREATE TABLE dibs_queues (
    name      TEXT PRIMARY KEY,
    is_paused INTEGER NOT NULL DEFAULT 0   -- 1: nothing of it is started
) STRICT, WITHOUT ROWID;

-- Every job that has not ended, or has ended and is still kept.
CREATE TABLE dibs_jobs (
    seq           INTEGER PRIMARY KEY,  -- the place in the line; a retry or replay goes to the end
    id            TEXT NOT NULL UNIQUE,
    queue         TEXT NOT NULL,        -- with the namespace
    state         INTEGER NOT NULL,     -- 0 ready, 1 delayed, 2 running, 3 dead, 4 done, 5 cancelled
    priority      INTEGER NOT NULL,
    due           INTEGER,              -- ms since 1970, as are all times
    expires       INTEGER,
    receipt       INTEGER,              -- worker << 40 | number of its claim, while running; below 1 << 40: it is
                                        -- being moved to another broker, and was in state (receipt & 3) before
    returns       INTEGER NOT NULL DEFAULT 0,
    attempt       INTEGER NOT NULL,
    crashes       INTEGER NOT NULL,
    suspect       INTEGER NOT NULL,     -- 1: it runs alone
    enqueued      INTEGER,
    unknown_since INTEGER,
    keep          INTEGER NOT NULL,     -- ms for which it is remembered when it is done or cancelled
    private       INTEGER NOT NULL,     -- 1: body, result and error are shown to nobody
    started       INTEGER,              -- of the present or the last run
    ended         INTEGER,              -- when it was over: dead, done or cancelled
    worker        TEXT,                 -- host:pid, of the last run
    task          TEXT,
    content_type  TEXT,
    headers       TEXT,                 -- JSON; NULL for none
    properties    TEXT,                 -- JSON; NULL for none
    error         TEXT,                 -- what the last failure said
    reason        TEXT,                 -- the dead only
    death_error   TEXT,                 -- the dead only
    note          TEXT,                 -- why the result, or the body, is not kept
    result        BLOB,                 -- JSON
    body          BLOB NOT NULL         -- last, so that the other columns are read without it
) STRICT;

-- Bodies of over 16 KiB. The body in the job's row is then empty. SQLite rewrites a whole row for any change, and
-- each claim changes the job's row.
CREATE TABLE dibs_bodies (
    job  TEXT PRIMARY KEY,
    body BLOB NOT NULL
) STRICT;

-- Each state has an index of its own, so that a claim costs the same however many jobs are in other states. An index
-- includes the constant state, or SQLite would read the row for it. It ends with seq, the rowid, unnamed.
CREATE INDEX dibs_ready ON dibs_jobs (state, queue, priority DESC) WHERE state = 0;
CREATE INDEX dibs_by_due ON dibs_jobs (state, queue, due) WHERE state = 1 OR state = -1 OR state = -2 OR state = -3;
CREATE INDEX dibs_running ON dibs_jobs (state, receipt) WHERE state = 2;
CREATE INDEX dibs_dead ON dibs_jobs (state, queue, ended) WHERE state = 3;
-- In the order of pruning.
CREATE INDEX dibs_over ON dibs_jobs (state, ended + keep) WHERE state >= 4;

-- The earlier runs of jobs. The last run is in the job's row.
CREATE TABLE dibs_runs (
    job     TEXT NOT NULL,
    attempt INTEGER NOT NULL,
    started INTEGER,
    ended   INTEGER,
    worker  TEXT,
    outcome TEXT NOT NULL,
    error   TEXT
) STRICT;
CREATE INDEX dibs_runs_of ON dibs_runs (job);

-- The progress and log of the jobs that have any.
CREATE TABLE dibs_notes (
    job      TEXT PRIMARY KEY,
    progress TEXT,                      -- JSON
    log      TEXT                       -- JSON, a list of lines
) STRICT, WITHOUT ROWID;

-- The statistics of each queue for each minute of the last hours. Outcomes are added by the batch.
CREATE TABLE dibs_minutes (
    minute    INTEGER NOT NULL,         -- its first ms
    queue     TEXT NOT NULL,            -- with the namespace
    done      INTEGER NOT NULL,
    retried   INTEGER NOT NULL,
    dead      INTEGER NOT NULL,
    cancelled INTEGER NOT NULL,
    runs      INTEGER NOT NULL,         -- that ended
    ran       INTEGER NOT NULL,         -- ms that they took together
    waits     INTEGER NOT NULL,         -- first runs among them, from the time on that the job could begin
    waited    INTEGER NOT NULL,
    longest   INTEGER NOT NULL,
    depth     INTEGER,                  -- how many jobs waited, counted once a minute
    PRIMARY KEY (minute, queue)
) STRICT, WITHOUT ROWID;

-- Cancel requests for running jobs. Nearly always empty.
CREATE TABLE dibs_cancels (
    job   TEXT PRIMARY KEY,
    asked INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- Jobs that `dibs move` brought here and that may still be in the source. Nearly always empty.
CREATE TABLE dibs_moved (job TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;

-- Every worker that is not known to be dead. Ids are never reused, so receipts are unique.
CREATE TABLE dibs_workers (
    id      INTEGER PRIMARY KEY AUTOINCREMENT,
    slot    INTEGER NOT NULL UNIQUE,    -- its word on the board of those who wait
    host    TEXT NOT NULL,
    pid     INTEGER NOT NULL,           -- for people; nothing is concluded from it
    boot    TEXT NOT NULL,              -- which run of the machine it belongs to
    started INTEGER NOT NULL,
    lock    TEXT NOT NULL,              -- device and inode of its lock file
    queues  TEXT NOT NULL,              -- JSON, with the namespace
    schedules_namespace TEXT,
    schedules           BLOB
) STRICT;

CREATE TABLE dibs_tags (
    number INTEGER PRIMARY KEY,  -- the order of enqueueing; the rows of one job are adjacent
    job    TEXT NOT NULL,
    name   TEXT NOT NULL,
    text   BLOB NOT NULL         -- UTF-8, so that a prefix is a range of bytes
) STRICT;
CREATE INDEX dibs_tags_of ON dibs_tags (job);
CREATE INDEX dibs_tags_by_text ON dibs_tags (name, text);

-- See dibs.model.journal.
CREATE TABLE dibs_journal (
    job   TEXT NOT NULL,
    start INTEGER NOT NULL,  -- the bytes of the job's earlier entries
    data  BLOB NOT NULL,
    PRIMARY KEY (job, start)
) STRICT;

-- The group of each dead letter.
CREATE TABLE dibs_letters (
    letter      INTEGER PRIMARY KEY,  -- its seq
    died        INTEGER NOT NULL,
    error_group TEXT NOT NULL
) STRICT;

-- The paused tasks.
CREATE TABLE dibs_pauses (
    namespace TEXT NOT NULL,
    name      TEXT NOT NULL,
    since     INTEGER NOT NULL,
    until     INTEGER,           -- NULL: until it is resumed
    PRIMARY KEY (namespace, name)
) STRICT, WITHOUT ROWID;

-- The apps that declared a queue whose name does not show its namespace.
CREATE TABLE dibs_owners (
    queue TEXT NOT NULL,         -- with the namespace
    owner TEXT NOT NULL,
    PRIMARY KEY (queue, owner)
) STRICT, WITHOUT ROWID;

-- An index of the unique and limited jobs that wait.
CREATE TABLE dibs_waiting (
    place      INTEGER NOT NULL,     -- the job's seq
    of_queue   TEXT NOT NULL,        -- its queue, or that of a call that was merged into it
    rank       INTEGER NOT NULL,     -- its priority
    unique_key TEXT,
    not_before INTEGER NOT NULL,
    deadline   INTEGER,              -- when it expires
    line       TEXT,                 -- NULL: not due; '': due; else the key that was full at the last claim
    fair       TEXT,
    turn       INTEGER,              -- of a fair job that is due
    PRIMARY KEY (place, of_queue)
) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_waiting_line ON dibs_waiting (of_queue, line, rank DESC);
CREATE INDEX dibs_waiting_due ON dibs_waiting (of_queue, not_before) WHERE line IS NULL;
CREATE INDEX dibs_waiting_deadline ON dibs_waiting (of_queue, deadline) WHERE deadline NOTNULL;
CREATE INDEX dibs_waiting_unique ON dibs_waiting (unique_key) WHERE unique_key NOTNULL;
CREATE INDEX dibs_waiting_turn ON dibs_waiting (of_queue, line, rank DESC, turn) WHERE turn NOTNULL;
CREATE INDEX dibs_waiting_fair ON dibs_waiting (of_queue, rank, fair, turn) WHERE turn NOTNULL;

CREATE TABLE dibs_merges (call TEXT PRIMARY KEY, job TEXT NOT NULL) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_merges_into ON dibs_merges (job);

CREATE TABLE dibs_limits (
    namespace   TEXT NOT NULL,
    declared_by INTEGER NOT NULL,  -- a worker's id; the largest integer if it was set by hand
    name        TEXT NOT NULL,
    running     INTEGER NOT NULL,
    PRIMARY KEY (namespace, declared_by, name)
) STRICT, WITHOUT ROWID;

-- Completes dibs_limits.
CREATE TABLE dibs_terms (
    namespace   TEXT NOT NULL,
    declared_by INTEGER NOT NULL,
    name        TEXT NOT NULL,
    terms       TEXT NOT NULL,     -- JSON: all terms that the worker declared, or the rate that was set by hand
    PRIMARY KEY (namespace, declared_by, name)
) STRICT, WITHOUT ROWID;

CREATE TABLE dibs_turns (
    of_queue TEXT NOT NULL,
    rank     INTEGER NOT NULL,  -- a priority
    clock    INTEGER NOT NULL,  -- the highest turn that was started
    shared   INTEGER NOT NULL,  -- the last turn of the gated jobs without `fair`
    PRIMARY KEY (of_queue, rank)
) STRICT, WITHOUT ROWID;

-- The keys that have recently started a job or were paused.
CREATE TABLE dibs_rates (
    limit_key    TEXT PRIMARY KEY,
    noted_at     INTEGER NOT NULL,
    free_at_us   INTEGER NOT NULL,
    paused_until INTEGER NOT NULL,
    idle_at      INTEGER NOT NULL,
    paused_in    TEXT            -- the namespace of a paused key
) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_rates_idle ON dibs_rates (idle_at);
CREATE INDEX dibs_rates_paused ON dibs_rates (paused_until) WHERE paused_until > 0;

-- When to read a line that waits for a rate or a pause.
CREATE TABLE dibs_timers (
    line     TEXT NOT NULL,
    of_queue TEXT NOT NULL,
    wake     INTEGER NOT NULL,
    since    INTEGER NOT NULL,   -- when it was set
    PRIMARY KEY (line, of_queue)
) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_timers_wake ON dibs_timers (of_queue, wake);
CREATE INDEX dibs_timers_since ON dibs_timers (of_queue, since);

-- The unfinished jobs of ordered keys.
CREATE TABLE dibs_order (
    limit_key TEXT NOT NULL,
    position  INTEGER NOT NULL,
    job       TEXT NOT NULL,
    PRIMARY KEY (limit_key, position, job)
) STRICT, WITHOUT ROWID;
CREATE UNIQUE INDEX dibs_order_of ON dibs_order (job);

-- An index of the keys that pending jobs hold.
CREATE TABLE dibs_covers (
    job         TEXT NOT NULL,
    covered     TEXT NOT NULL,     -- a unique key, or that of a limit
    keys        TEXT NOT NULL,     -- JSON
    takes_calls INTEGER NOT NULL,  -- 0: no call is dropped for this job
    PRIMARY KEY (job, covered)
) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_covers_by_key ON dibs_covers (covered);

CREATE TABLE dibs_flows (
    flow       TEXT PRIMARY KEY,
    namespace  TEXT NOT NULL,
    steps      INTEGER NOT NULL,  -- counts of its members
    unfinished INTEGER NOT NULL,
    pending    INTEGER NOT NULL,
    stalled    INTEGER NOT NULL,
    changed    INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_flows_over ON dibs_flows (changed) WHERE unfinished = 0 AND stalled = 0;
CREATE INDEX dibs_flows_open ON dibs_flows (flow) WHERE unfinished > 0 OR stalled > 0;

-- The members of flows.
CREATE TABLE dibs_steps (
    job              TEXT PRIMARY KEY,
    flow             TEXT NOT NULL,
    version          INTEGER NOT NULL,
    state            TEXT NOT NULL,
    task             TEXT NOT NULL,
    queue            TEXT NOT NULL,     -- without the namespace
    changed          INTEGER NOT NULL,
    waits            INTEGER NOT NULL,  -- 1: its call has inputs
    inputs           INTEGER NOT NULL,  -- counts of its inputs
    awaited          INTEGER NOT NULL,
    dead             INTEGER NOT NULL,
    cancelled        INTEGER NOT NULL,
    needed_dead      INTEGER NOT NULL,
    needed_cancelled INTEGER NOT NULL,
    cause            TEXT,              -- the dead letter that stalls it
    detail           TEXT NOT NULL,     -- why it is dead, or why its result is not kept
    result           BLOB               -- JSON
) STRICT;
CREATE INDEX dibs_steps_of ON dibs_steps (flow);
CREATE INDEX dibs_steps_held_up ON dibs_steps (flow) WHERE needed_dead > 0;

CREATE TABLE dibs_inputs (
    job          TEXT NOT NULL,
    place        INTEGER NOT NULL,
    input        TEXT NOT NULL,  -- the job that it waits for
    must_succeed INTEGER NOT NULL,
    needs_result INTEGER NOT NULL,
    PRIMARY KEY (job, place)
) STRICT, WITHOUT ROWID;
CREATE INDEX dibs_inputs_of ON dibs_inputs (input);

-- What is left of large cancels.
CREATE TABLE dibs_cancel_backlog (
    flow  TEXT NOT NULL,
    stage INTEGER NOT NULL,
    job   TEXT NOT NULL,
    taken INTEGER NOT NULL,        -- when a process last worked on its inputs, or 0
    PRIMARY KEY (flow, stage, job)
) STRICT, WITHOUT ROWID;

-- The finished flows whose steps are deleted.
CREATE TABLE dibs_pictures (
    name      TEXT PRIMARY KEY,
    flow      TEXT NOT NULL,
    namespace TEXT NOT NULL,
    task      TEXT NOT NULL,
    counts    TEXT NOT NULL,       -- JSON
    changed   INTEGER NOT NULL,
    taken     INTEGER NOT NULL,    -- a job that was enqueued later is not a member, whatever its id
    due       INTEGER NOT NULL     -- when a pruner must review it
) STRICT;
CREATE INDEX dibs_pictures_due ON dibs_pictures (due);
CREATE INDEX dibs_pictures_newest ON dibs_pictures (changed);
CREATE INDEX dibs_pictures_newest_in ON dibs_pictures (namespace, changed);

CREATE TABLE dibs_picture_steps (
    picture    TEXT NOT NULL,
    job        TEXT NOT NULL,
    task       TEXT NOT NULL,
    state      TEXT NOT NULL,
    changed    INTEGER NOT NULL,
    inputs     TEXT,               -- ids, one on each line
    dependents TEXT,
    origin_of  TEXT,               -- the fan-outs that are this job, or have waited for it
    PRIMARY KEY (picture, job)
) STRICT;
CREATE INDEX dibs_picture_steps_of ON dibs_picture_steps (job);
CREATE INDEX dibs_picture_steps_open ON dibs_picture_steps (picture, state)
WHERE state IN ('dead', 'released');

CREATE TABLE dibs_schedules (
    namespace TEXT NOT NULL,
    schedule  TEXT NOT NULL,
    declared  INTEGER NOT NULL,
    wake      INTEGER,        -- a worker must plan it from this time on; NULL if it is paused or asleep
    rewind    INTEGER,        -- and before this time, which means that the clock was set back
    record    TEXT NOT NULL,  -- JSON
    PRIMARY KEY (namespace, schedule)
) STRICT;
CREATE INDEX dibs_schedules_wake ON dibs_schedules (namespace, wake);
CREATE INDEX dibs_schedules_rewind ON dibs_schedules (namespace, rewind);

-- The tasks of the workers that reconcile.
CREATE TABLE dibs_catalogs (
    worker    INTEGER PRIMARY KEY,
    namespace TEXT NOT NULL,
    revision  INTEGER NOT NULL,
    member    BLOB NOT NULL        -- JSON
) STRICT;

-- How far each task's declaration is applied.
CREATE TABLE dibs_passes (
    namespace   TEXT NOT NULL,
    task        TEXT NOT NULL,
    declaration TEXT NOT NULL,
    ordering    TEXT NOT NULL,
    position    INTEGER NOT NULL,
    last_seq    INTEGER,
    PRIMARY KEY (namespace, task)
) STRICT, WITHOUT ROWID;

-- The ordered limits that wait for a task's pass.
CREATE TABLE dibs_holds (
    namespace TEXT NOT NULL,
    worker    INTEGER NOT NULL,
    task      TEXT NOT NULL,
    name      TEXT NOT NULL,
    PRIMARY KEY (namespace, worker, task)
) STRICT, WITHOUT ROWID;

-- The latest requests for the stacks of running jobs.
CREATE TABLE dibs_stack_requests (
    worker INTEGER NOT NULL,
    job    TEXT NOT NULL,
    asked  INTEGER NOT NULL,
    PRIMARY KEY (worker, job)
) STRICT, WITHOUT ROWID;

-- The actions of operators.
CREATE TABLE dibs_audit (
    namespace TEXT NOT NULL,
    acted_at  INTEGER NOT NULL,
    id        TEXT NOT NULL,
    record    TEXT NOT NULL,  -- JSON
    PRIMARY KEY (namespace, acted_at, id)
) STRICT;
CREATE INDEX dibs_audit_in_order ON dibs_audit (acted_at, id);

-- The groups of errors.
CREATE TABLE dibs_errors (
    namespace TEXT NOT NULL,
    id        TEXT NOT NULL,
    task      TEXT,
    reason    TEXT NOT NULL,
    exception TEXT,
    file      TEXT,
    function  TEXT,
    line      TEXT,
    queue     TEXT NOT NULL,     -- these three of an example
    job       TEXT NOT NULL,
    message   TEXT,
    began     INTEGER NOT NULL,  -- its first and its last failure
    seen      INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX dibs_errors_by_id ON dibs_errors (namespace, id);
CREATE INDEX dibs_errors_seen ON dibs_errors (seen);

-- The failures of each group in each period.
CREATE TABLE dibs_error_counts (
    span     INTEGER NOT NULL,
    start    INTEGER NOT NULL,
    queue    TEXT NOT NULL,
    id       TEXT NOT NULL,
    dead     INTEGER NOT NULL,
    retried  INTEGER NOT NULL,
    earliest INTEGER NOT NULL,
    latest   INTEGER NOT NULL,
    PRIMARY KEY (span, start, queue, id)
) STRICT, WITHOUT ROWID;

-- The old rows of dibs_minutes; the rows of one hour and queue add up.
CREATE TABLE dibs_hours (
    hour      INTEGER NOT NULL,
    queue     TEXT NOT NULL,
    done      INTEGER NOT NULL,
    retried   INTEGER NOT NULL,
    dead      INTEGER NOT NULL,
    cancelled INTEGER NOT NULL,
    runs      INTEGER NOT NULL,
    ran       INTEGER NOT NULL,
    waits     INTEGER NOT NULL,
    waited    INTEGER NOT NULL,
    longest   INTEGER NOT NULL,
    depth     INTEGER
) STRICT;
CREATE INDEX dibs_hours_in_order ON dibs_hours (hour);

-- The sums of tasks that are not in dibs_task_sums yet.
CREATE TABLE dibs_new_sums (
    number INTEGER PRIMARY KEY,
    queue  TEXT NOT NULL,        -- one of the worker's queues
    sums   BLOB NOT NULL         -- compressed msgpack, by minute and task
) STRICT;

CREATE TABLE dibs_task_sums (
    span  INTEGER NOT NULL,      -- the ms of a minute, an hour or a day
    start INTEGER NOT NULL,
    queue TEXT NOT NULL,
    sums  BLOB NOT NULL,         -- compressed msgpack, by task
    PRIMARY KEY (span, start, queue)
) STRICT;

-- The starts of workers that changed DIBS_RELEASE.
CREATE TABLE dibs_releases (
    queue   TEXT NOT NULL,       -- one of the worker's queues
    started INTEGER NOT NULL,
    name    TEXT NOT NULL,
    PRIMARY KEY (queue, started)
) STRICT, WITHOUT ROWID;
