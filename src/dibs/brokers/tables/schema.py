"""Creates the tables, and builds the column lists of statements. Begins and ends no transaction.

`schema.sql` is frozen, because running processes stop when the version of their file changes. A feature adds its
tables, indexes and nullable columns to `ADDITIONS`. Older versions ignore them: they delete a job without its rows in
an added table, and their retry of a job resets its added columns to NULL.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence

from dibs.brokers.tables.connection import Connection

SCHEMA_VERSION = 3
#: The last millisecond whose year has four digits.
LAST_MS = 253_402_300_799_999
#: The body of a job, for a query of dibs_jobs: the one in its row, or the one in dibs_bodies.
BODY = """CASE WHEN length(body) > 0 THEN body
ELSE coalesce((SELECT apart.body FROM dibs_bodies AS apart WHERE job = id), body) END"""

#: The tables of `dibs.brokers.flows`.
FLOW_ADDITIONS = {
    "dibs_flows": """
        CREATE TABLE dibs_flows (
            flow       TEXT PRIMARY KEY,
            namespace  TEXT NOT NULL,
            steps      INTEGER NOT NULL,  -- counts of its members
            unfinished INTEGER NOT NULL,
            pending    INTEGER NOT NULL,
            stalled    INTEGER NOT NULL,
            changed    INTEGER NOT NULL
        ) STRICT, WITHOUT ROWID""",
    "dibs_flows_over": "CREATE INDEX dibs_flows_over ON dibs_flows (changed) WHERE unfinished = 0 AND stalled = 0",
    "dibs_flows_open": "CREATE INDEX dibs_flows_open ON dibs_flows (flow) WHERE unfinished > 0 OR stalled > 0",
    "dibs_steps": """
        CREATE TABLE dibs_steps (               -- the members of flows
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
        ) STRICT""",
    "dibs_steps_of": "CREATE INDEX dibs_steps_of ON dibs_steps (flow)",
    "dibs_inputs": """
        CREATE TABLE dibs_inputs (
            job          TEXT NOT NULL,
            place        INTEGER NOT NULL,
            input        TEXT NOT NULL,  -- the job that it waits for
            must_succeed INTEGER NOT NULL,
            needs_result INTEGER NOT NULL,
            PRIMARY KEY (job, place)
        ) STRICT, WITHOUT ROWID""",
    "dibs_inputs_of": "CREATE INDEX dibs_inputs_of ON dibs_inputs (input)",
    "dibs_steps_held_up": "CREATE INDEX dibs_steps_held_up ON dibs_steps (flow) WHERE needed_dead > 0",
}

#: Only streams, steps and the deletion of jobs need these.
JOURNAL_ADDITIONS = {
    "dibs_journal": """
        CREATE TABLE dibs_journal (  -- see dibs.model.journal
            job   TEXT NOT NULL,
            start INTEGER NOT NULL,  -- the bytes of the job's earlier entries
            data  BLOB NOT NULL,
            PRIMARY KEY (job, start)
        ) STRICT""",
    "dibs_journal_first": "CREATE INDEX dibs_journal_first ON dibs_journal (job) WHERE start = 0",
}
#: The statement that creates each table, index or `table.column`. Missing ones are run, in order, on opening a file.
ADDITIONS = {
    "dibs_tags": """
        CREATE TABLE dibs_tags (
            number INTEGER PRIMARY KEY,  -- the order of enqueueing; the rows of one job are adjacent
            job    TEXT NOT NULL,
            name   TEXT NOT NULL,
            text   BLOB NOT NULL         -- UTF-8, so that a prefix is a range of bytes
        ) STRICT""",
    "dibs_tags_of": "CREATE INDEX dibs_tags_of ON dibs_tags (job)",
    "dibs_tags_by_text": "CREATE INDEX dibs_tags_by_text ON dibs_tags (name, text)",
    "dibs_waiting": """
        CREATE TABLE dibs_waiting (          -- an index of the unique and limited jobs that wait
            place      INTEGER NOT NULL,     -- the job's seq
            of_queue   TEXT NOT NULL,        -- its queue, or that of a call that was merged into it
            rank       INTEGER NOT NULL,     -- its priority
            unique_key TEXT,
            not_before INTEGER NOT NULL,
            deadline   INTEGER,              -- when it expires
            line       TEXT,                 -- NULL: not due; '': due; else the key that was full at the last claim
            PRIMARY KEY (place, of_queue)
        ) STRICT, WITHOUT ROWID""",
    "dibs_waiting_line": "CREATE INDEX dibs_waiting_line ON dibs_waiting (of_queue, line, rank DESC)",
    "dibs_waiting_due": "CREATE INDEX dibs_waiting_due ON dibs_waiting (of_queue, not_before) WHERE line IS NULL",
    "dibs_waiting_deadline": """
        CREATE INDEX dibs_waiting_deadline ON dibs_waiting (of_queue, deadline) WHERE deadline NOTNULL""",
    "dibs_waiting_unique": "CREATE INDEX dibs_waiting_unique ON dibs_waiting (unique_key) WHERE unique_key NOTNULL",
    "dibs_merges": "CREATE TABLE dibs_merges (call TEXT PRIMARY KEY, job TEXT NOT NULL) STRICT, WITHOUT ROWID",
    "dibs_merges_into": "CREATE INDEX dibs_merges_into ON dibs_merges (job)",
    "dibs_limits": """
        CREATE TABLE dibs_limits (
            namespace TEXT NOT NULL,
            worker    INTEGER NOT NULL,  -- that declared it; the largest integer if it was set by hand
            name      TEXT NOT NULL,
            running   INTEGER NOT NULL,
            PRIMARY KEY (namespace, worker, name)
        ) STRICT, WITHOUT ROWID""",
    "dibs_owners": """
        CREATE TABLE dibs_owners (           -- the apps that declared a queue whose name does not show its namespace
            queue     TEXT NOT NULL,         -- with the namespace
            namespace TEXT NOT NULL,
            PRIMARY KEY (queue, namespace)
        ) STRICT, WITHOUT ROWID""",
    "dibs_schedules": """
        CREATE TABLE dibs_schedules (
            namespace TEXT NOT NULL,
            name      TEXT NOT NULL,
            declared  INTEGER NOT NULL,
            wake      INTEGER,        -- a worker must plan it from this time on; NULL if it is paused or asleep
            rewind    INTEGER,        -- and before this time, which means that the clock was set back
            record    TEXT NOT NULL,  -- JSON
            PRIMARY KEY (namespace, name)
        ) STRICT""",
    "dibs_schedules_wake": "CREATE INDEX dibs_schedules_wake ON dibs_schedules (namespace, wake)",
    "dibs_schedules_rewind": "CREATE INDEX dibs_schedules_rewind ON dibs_schedules (namespace, rewind)",
    "dibs_stack_requests": """
        CREATE TABLE dibs_stack_requests (  -- the latest requests for the stacks of running jobs
            worker INTEGER NOT NULL,
            job    TEXT NOT NULL,
            asked  INTEGER NOT NULL,
            PRIMARY KEY (worker, job)
        ) STRICT, WITHOUT ROWID""",
    "dibs_workers.schedules_namespace": "ALTER TABLE dibs_workers ADD COLUMN schedules_namespace TEXT",
    "dibs_workers.schedules": "ALTER TABLE dibs_workers ADD COLUMN schedules BLOB",
    "dibs_audit": """
        CREATE TABLE dibs_audit (     -- the actions of operators
            namespace TEXT NOT NULL,
            acted     INTEGER NOT NULL,
            id        TEXT NOT NULL,
            record    TEXT NOT NULL,  -- JSON
            PRIMARY KEY (namespace, acted, id)
        ) STRICT""",
    "dibs_audit_in_order": "CREATE INDEX dibs_audit_in_order ON dibs_audit (acted, id)",
    **FLOW_ADDITIONS,
    "dibs_waiting.fair": "ALTER TABLE dibs_waiting ADD COLUMN fair TEXT",
    "dibs_waiting.turn": "ALTER TABLE dibs_waiting ADD COLUMN turn INTEGER",
    "dibs_waiting_turn": """
        CREATE INDEX dibs_waiting_turn ON dibs_waiting (of_queue, line, rank DESC, turn) WHERE turn NOTNULL""",
    "dibs_waiting_fair": """
        CREATE INDEX dibs_waiting_fair ON dibs_waiting (of_queue, rank, fair, turn) WHERE turn NOTNULL""",
    "dibs_turns": """
        CREATE TABLE dibs_turns (
            of_queue TEXT NOT NULL,
            rank     INTEGER NOT NULL,  -- a priority
            clock    INTEGER NOT NULL,  -- the highest turn that was started
            shared   INTEGER NOT NULL,  -- the last turn of the gated jobs without `fair`
            PRIMARY KEY (of_queue, rank)
        ) STRICT, WITHOUT ROWID""",
    "dibs_terms": """
        CREATE TABLE dibs_terms (        -- completes dibs_limits
            namespace TEXT NOT NULL,
            worker    INTEGER NOT NULL,
            name      TEXT NOT NULL,
            terms     TEXT NOT NULL,     -- JSON: all terms that the worker declared, or the rate that was set by hand
            PRIMARY KEY (namespace, worker, name)
        ) STRICT, WITHOUT ROWID""",
    "dibs_rates": """
        CREATE TABLE dibs_rates (        -- the keys that have recently started a job or were paused
            limit_key    TEXT PRIMARY KEY,
            noted_at     INTEGER NOT NULL,
            free_at_us   INTEGER NOT NULL,
            paused_until INTEGER NOT NULL,
            idle_at      INTEGER NOT NULL,
            paused_in    TEXT            -- the namespace of a paused key
        ) STRICT, WITHOUT ROWID""",
    "dibs_rates_idle": "CREATE INDEX dibs_rates_idle ON dibs_rates (idle_at)",
    "dibs_rates_paused": "CREATE INDEX dibs_rates_paused ON dibs_rates (paused_until) WHERE paused_until > 0",
    "dibs_timers": """
        CREATE TABLE dibs_timers (       -- when to read a line that waits for a rate or a pause
            line     TEXT NOT NULL,
            of_queue TEXT NOT NULL,
            wake     INTEGER NOT NULL,
            since    INTEGER NOT NULL,   -- when it was set
            PRIMARY KEY (line, of_queue)
        ) STRICT, WITHOUT ROWID""",
    "dibs_timers_wake": "CREATE INDEX dibs_timers_wake ON dibs_timers (of_queue, wake)",
    "dibs_timers_since": "CREATE INDEX dibs_timers_since ON dibs_timers (of_queue, since)",
    "dibs_errors": """
        CREATE TABLE dibs_errors (       -- the groups of errors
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
        ) STRICT""",
    "dibs_errors_by_id": "CREATE UNIQUE INDEX dibs_errors_by_id ON dibs_errors (namespace, id)",
    "dibs_errors_seen": "CREATE INDEX dibs_errors_seen ON dibs_errors (seen)",
    "dibs_error_counts": """
        CREATE TABLE dibs_error_counts ( -- the failures of each group in each period
            span     INTEGER NOT NULL,
            start    INTEGER NOT NULL,
            queue    TEXT NOT NULL,
            id       TEXT NOT NULL,
            dead     INTEGER NOT NULL,
            retried  INTEGER NOT NULL,
            earliest INTEGER NOT NULL,
            latest   INTEGER NOT NULL,
            PRIMARY KEY (span, start, queue, id)
        ) STRICT, WITHOUT ROWID""",
    "dibs_letters": """
        CREATE TABLE dibs_letters (      -- the group of each dead letter
            letter      INTEGER PRIMARY KEY,  -- its seq
            died        INTEGER NOT NULL,
            error_group TEXT NOT NULL
        ) STRICT""",
    "dibs_order": """
        CREATE TABLE dibs_order (        -- the unfinished jobs of ordered keys
            limit_key TEXT NOT NULL,
            position  INTEGER NOT NULL,
            job       TEXT NOT NULL,
            PRIMARY KEY (limit_key, position, job)
        ) STRICT, WITHOUT ROWID""",
    "dibs_order_of": "CREATE UNIQUE INDEX dibs_order_of ON dibs_order (job)",
    "dibs_hours": """
        CREATE TABLE dibs_hours (        -- the old rows of dibs_minutes; the rows of one hour and queue add up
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
        ) STRICT""",
    "dibs_hours_in_order": "CREATE INDEX dibs_hours_in_order ON dibs_hours (hour)",
    "dibs_new_sums": """
        CREATE TABLE dibs_new_sums (     -- the sums of tasks that are not in dibs_task_sums yet
            number INTEGER PRIMARY KEY,
            queue  TEXT NOT NULL,        -- one of the worker's queues
            sums   BLOB NOT NULL         -- compressed msgpack, by minute and task
        ) STRICT""",
    "dibs_task_sums": """
        CREATE TABLE dibs_task_sums (
            span  INTEGER NOT NULL,      -- the ms of a minute, an hour or a day
            start INTEGER NOT NULL,
            queue TEXT NOT NULL,
            sums  BLOB NOT NULL,         -- compressed msgpack, by task
            PRIMARY KEY (span, start, queue)
        ) STRICT""",
    "dibs_releases": """
        CREATE TABLE dibs_releases (     -- the starts of workers that changed DIBS_RELEASE
            queue   TEXT NOT NULL,       -- one of the worker's queues
            started INTEGER NOT NULL,
            name    TEXT NOT NULL,
            PRIMARY KEY (queue, started)
        ) STRICT, WITHOUT ROWID""",
    "dibs_pauses": """
        CREATE TABLE dibs_pauses (       -- the paused tasks
            namespace TEXT NOT NULL,
            task      TEXT NOT NULL,
            since     INTEGER NOT NULL,
            until     INTEGER,           -- NULL: until it is resumed
            PRIMARY KEY (namespace, task)
        ) STRICT, WITHOUT ROWID""",
    "dibs_covers": """
        CREATE TABLE dibs_covers (         -- an index of the keys that pending jobs hold
            job         TEXT NOT NULL,
            covered     TEXT NOT NULL,     -- a unique key, or that of a limit
            keys        TEXT NOT NULL,     -- JSON
            takes_calls INTEGER NOT NULL,  -- 0: no call is dropped for this job
            PRIMARY KEY (job, covered)
        ) STRICT, WITHOUT ROWID""",
    "dibs_covers_by_key": "CREATE INDEX dibs_covers_by_key ON dibs_covers (covered)",
    "dibs_cancel_backlog": """
        CREATE TABLE dibs_cancel_backlog ( -- what is left of large cancels
            flow  TEXT NOT NULL,
            stage INTEGER NOT NULL,
            job   TEXT NOT NULL,
            taken INTEGER NOT NULL,        -- when a process last worked on its inputs, or 0
            PRIMARY KEY (flow, stage, job)
        ) STRICT, WITHOUT ROWID""",
    "dibs_catalogs": """
        CREATE TABLE dibs_catalogs (       -- the tasks of the workers that reconcile
            worker    INTEGER PRIMARY KEY,
            namespace TEXT NOT NULL,
            revision  INTEGER NOT NULL,
            member    BLOB NOT NULL        -- JSON
        ) STRICT""",
    "dibs_passes": """
        CREATE TABLE dibs_passes (         -- how far each task's declaration is applied
            namespace   TEXT NOT NULL,
            task        TEXT NOT NULL,
            declaration TEXT NOT NULL,
            ordering    TEXT NOT NULL,
            position    INTEGER NOT NULL,
            last_seq    INTEGER,
            PRIMARY KEY (namespace, task)
        ) STRICT, WITHOUT ROWID""",
    "dibs_holds": """
        CREATE TABLE dibs_holds (          -- the ordered limits that wait for a task's pass
            namespace TEXT NOT NULL,
            worker    INTEGER NOT NULL,
            task      TEXT NOT NULL,
            name      TEXT NOT NULL,
            PRIMARY KEY (namespace, worker, task)
        ) STRICT, WITHOUT ROWID""",
    "dibs_pictures": """
        CREATE TABLE dibs_pictures (       -- the finished flows whose steps are deleted
            name      TEXT PRIMARY KEY,
            flow      TEXT NOT NULL,
            namespace TEXT NOT NULL,
            task      TEXT NOT NULL,
            counts    TEXT NOT NULL,       -- JSON
            changed   INTEGER NOT NULL,
            taken     INTEGER NOT NULL,    -- a job that was enqueued later is not a member, whatever its id
            due       INTEGER NOT NULL     -- when a pruner must review it
        ) STRICT""",
    "dibs_pictures_due": "CREATE INDEX dibs_pictures_due ON dibs_pictures (due)",
    "dibs_pictures_newest": "CREATE INDEX dibs_pictures_newest ON dibs_pictures (changed)",
    "dibs_pictures_newest_in": "CREATE INDEX dibs_pictures_newest_in ON dibs_pictures (namespace, changed)",
    "dibs_picture_steps": """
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
        ) STRICT""",
    "dibs_picture_steps_of": "CREATE INDEX dibs_picture_steps_of ON dibs_picture_steps (job)",
    "dibs_picture_steps_open": """
        CREATE INDEX dibs_picture_steps_open ON dibs_picture_steps (picture, state)
        WHERE state IN ('dead', 'released')""",
    **JOURNAL_ADDITIONS,
}

_MISSING = """
SELECT wanted.key FROM json_each(?) AS wanted
WHERE value NOT IN (SELECT name FROM sqlite_schema) AND NOT EXISTS (
    SELECT 1 FROM pragma_table_info(substr(value, 1, instr(value, '.') - 1))
    WHERE name = substr(value, instr(value, '.') + 1))
ORDER BY wanted.key
"""


def create(connection: Connection) -> None:
    """Create all tables in a file that has none of them."""
    for statement in statements():
        connection.execute(statement)
    write_version(connection)
    extend(connection)


def statements() -> Iterator[str]:
    """Yield the statements of `schema.sql`."""
    from importlib import resources  # noqa: PLC0415 -- slow to import, and files are rarely created

    statement = ""
    text = resources.files("dibs.brokers.tables").joinpath("schema.sql").read_text("utf-8")
    for line in text.splitlines(keepends=True):
        statement += line
        if line.partition("--")[0].rstrip().endswith(";"):
            yield statement
            statement = ""


def read_version(connection: Connection) -> int | None:
    """Return the schema version of the file."""
    row = connection.execute("SELECT version FROM dibs_meta").fetchone()
    return row[0] if row else None


def write_version(connection: Connection) -> None:
    """Store the current schema version. This writes a page even if the version is unchanged."""
    connection.execute("DELETE FROM dibs_meta")
    connection.execute("INSERT INTO dibs_meta (version) VALUES (?)", (SCHEMA_VERSION,))


def missing(connection: Connection) -> list[str]:
    """Return the statements of the additions that the file lacks."""
    names = list(ADDITIONS)
    return [ADDITIONS[names[index]] for (index,) in connection.execute(_MISSING, (json.dumps(names),))]


def extend(connection: Connection) -> None:
    """Create the additions that the file lacks."""
    for statement in missing(connection):
        connection.execute(statement)


def read_time(ms: int | None) -> int | None:
    """Return a stored time, limited to the range of `datetime`."""
    return ms if ms is None or 0 <= ms <= LAST_MS else max(0, min(ms, LAST_MS))


def select_list(names: Iterable[str], **expressions: str) -> str:
    """Return the result columns for the fields of a row class. A field is a column unless it has an expression."""
    return ", ".join(expressions.get(name, name) for name in names)


def insert_into(table: str, columns: Sequence[str]) -> str:
    """Return an INSERT with one parameter per column."""
    return f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' for _ in columns)})"  # noqa: S608
