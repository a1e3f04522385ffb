-- The groups of errors. A worker skips a row that another has locked and adds its own, so no key here is unique.

-- What each group is, and an example.
CREATE TABLE dibs_errors (
    rowid     bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    began     bigint NOT NULL,            -- its first and its last failure
    seen      bigint NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    id        text COLLATE "C" NOT NULL,
    task      text,
    reason    text NOT NULL,
    exception text,
    file      text,
    function  text,
    line      text,
    queue     text COLLATE "C" NOT NULL,  -- these three of the example
    job       text NOT NULL,
    message   text
) WITH (vacuum_truncate = off);
CREATE INDEX dibs_errors_by_id ON dibs_errors (namespace, id);
CREATE INDEX dibs_errors_seen ON dibs_errors (seen);

-- The failures of each group in each period. The rows of one key add up.
CREATE TABLE dibs_error_counts (
    rowid    bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    span     bigint NOT NULL,
    start    bigint NOT NULL,
    dead     bigint NOT NULL,
    retried  bigint NOT NULL,
    earliest bigint NOT NULL,
    latest   bigint NOT NULL,
    queue    text COLLATE "C" NOT NULL,
    id       text COLLATE "C" NOT NULL
) WITH (vacuum_truncate = off, fillfactor = 90);
CREATE INDEX dibs_error_counts_in_order ON dibs_error_counts (span, start, queue, id);
