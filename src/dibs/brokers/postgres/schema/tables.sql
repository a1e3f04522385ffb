-- The tables beside the jobs. They have the columns of SQLite's tables, so that both run the same statements.

-- Every queue that was ever named, so that an empty one is listed too.
CREATE TABLE dibs_queues (
    name      text COLLATE "C" PRIMARY KEY,
    is_paused integer NOT NULL  -- 1: nothing of it is started
);

-- The paused tasks.
CREATE TABLE dibs_pauses (
    namespace text COLLATE "C" NOT NULL,
    name      text COLLATE "C" NOT NULL,
    since     bigint NOT NULL,
    until     bigint,  -- NULL: until it is resumed
    PRIMARY KEY (namespace, name)
);

-- The apps that declared a queue whose name does not show its namespace.
CREATE TABLE dibs_owners (
    queue text COLLATE "C" NOT NULL,
    owner text COLLATE "C" NOT NULL,  -- a namespace
    PRIMARY KEY (queue, owner)
);

-- The actions of operators.
CREATE TABLE dibs_audit (
    namespace text COLLATE "C" NOT NULL,
    acted_at  bigint NOT NULL,
    id        text COLLATE "C" NOT NULL,
    record    text NOT NULL,  -- JSON
    PRIMARY KEY (namespace, acted_at, id)
);
CREATE INDEX dibs_audit_in_order ON dibs_audit (acted_at, id);

-- The earlier runs of jobs. The last run is in dibs_jobs.
CREATE TABLE dibs_runs (
    rowid   bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    job     text COLLATE "C" NOT NULL,
    attempt bigint NOT NULL,
    started bigint,
    ended   bigint,
    worker  text,
    outcome text NOT NULL,
    error   text
);
CREATE INDEX dibs_runs_of ON dibs_runs (job);

-- The progress and log of the jobs that have any.
CREATE TABLE dibs_notes (
    job      text COLLATE "C" PRIMARY KEY,
    progress text,  -- JSON
    log      text   -- JSON, a list of lines
);

-- The search index of tags.
CREATE TABLE dibs_tags (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,  -- the order of enqueueing
    job    text COLLATE "C" NOT NULL,
    name   text COLLATE "C" NOT NULL,
    text   bytea NOT NULL                                    -- UTF-8, so that a prefix is a range of bytes
);
CREATE INDEX dibs_tags_of ON dibs_tags (job);
CREATE INDEX dibs_tags_by_text ON dibs_tags (name, text, number);

-- The statistics of the last days. The rows of one minute and queue add up. Each batch of outcomes inserts its own,
-- because workers would take turns at a shared row. They are merged when the minute is over.
CREATE TABLE dibs_minutes (
    minute    bigint NOT NULL,            -- its first ms
    done      bigint NOT NULL DEFAULT 0,
    retried   bigint NOT NULL DEFAULT 0,
    dead      bigint NOT NULL DEFAULT 0,
    cancelled bigint NOT NULL DEFAULT 0,
    runs      bigint NOT NULL DEFAULT 0,  -- that ended
    ran       bigint NOT NULL DEFAULT 0,  -- ms that they took together
    waits     bigint NOT NULL DEFAULT 0,  -- first runs among them, from the time on that the job could begin
    waited    bigint NOT NULL DEFAULT 0,
    longest   bigint NOT NULL DEFAULT 0,  -- the largest counts
    depth     bigint,                     -- how many jobs waited; the largest counts
    queue     text COLLATE "C" NOT NULL
) WITH (vacuum_truncate = off);
-- Without a key or this, a publication of all tables would refuse every DELETE.
ALTER TABLE dibs_minutes REPLICA IDENTITY FULL;
CREATE INDEX dibs_minutes_in_order ON dibs_minutes (minute);
CREATE UNIQUE INDEX dibs_minutes_counted ON dibs_minutes (minute, queue) WHERE depth IS NOT NULL;

-- The latest requests for the stacks of running jobs.
CREATE TABLE dibs_stack_requests (
    worker bigint NOT NULL,
    job    text COLLATE "C" NOT NULL,
    asked  bigint NOT NULL,
    PRIMARY KEY (worker, job)
) WITH (vacuum_truncate = off);

-- The old rows of dibs_minutes. The rows of one hour and queue add up.
CREATE TABLE dibs_hours (
    hour      bigint NOT NULL,
    done      bigint NOT NULL,
    retried   bigint NOT NULL,
    dead      bigint NOT NULL,
    cancelled bigint NOT NULL,
    runs      bigint NOT NULL,
    ran       bigint NOT NULL,
    waits     bigint NOT NULL,
    waited    bigint NOT NULL,
    longest   bigint NOT NULL,
    depth     bigint,
    queue     text COLLATE "C" NOT NULL
);
ALTER TABLE dibs_hours REPLICA IDENTITY FULL;
CREATE INDEX dibs_hours_in_order ON dibs_hours (hour);

-- The sums of tasks that are not in dibs_task_sums yet.
CREATE TABLE dibs_new_sums (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue  text COLLATE "C" NOT NULL,  -- one of the worker's queues
    sums   bytea NOT NULL              -- compressed msgpack, by minute and task
) WITH (vacuum_truncate = off);

CREATE TABLE dibs_task_sums (
    span  bigint NOT NULL,  -- the ms of a minute, an hour or a day
    start bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    sums  bytea NOT NULL,   -- compressed msgpack, by task
    PRIMARY KEY (span, start, queue)
) WITH (vacuum_truncate = off);

-- The starts of workers that changed DIBS_RELEASE.
CREATE TABLE dibs_releases (
    started bigint NOT NULL,
    queue   text COLLATE "C" NOT NULL,  -- one of the worker's queues
    name    text NOT NULL,
    PRIMARY KEY (queue, started)
);

-- Cancel requests for running jobs. Nearly always empty.
CREATE TABLE dibs_cancels (
    job   text COLLATE "C" PRIMARY KEY,
    asked bigint NOT NULL
) WITH (vacuum_truncate = off);

-- Jobs that `dibs move` brought here and that may still be in the source. Nearly always empty.
CREATE TABLE dibs_moved (job text COLLATE "C" PRIMARY KEY);
