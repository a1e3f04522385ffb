"""Gives today's tables the form that dibs 0.7.0 has left. `tests/compat/` migrates those of the real releases."""

import sqlite3
from contextlib import closing

from dibs.brokers.postgres import installer, migration
from dibs.brokers.sql.gate.limit_terms import BY_HAND
from dibs.brokers.tables.migration import PENDING_MARK, RENAMED_COLUMNS, RENAMED_TABLES, STALLED_MARK, YEAR_3000

_UNNUMBERED = {"dibs_enqueue", "dibs_job", "dibs_installation", "dibs_installation_1", "dibs_admit"}
_NEW_TYPES = {"dibs_heartbeat", "dibs_place", "dibs_rate"}
_OLD_NAMES = {new: old for old, new in migration._SUCCESSORS.items()}
_OLD_NAMES |= {"dibs_enqueue_call": "dibs_enqueue_call_3", "dibs_wake": "dibs_wake_2", "dibs_warn": "dibs_warn_2"}
_ON_BOTH = f"""
    CREATE TABLE dibs_terms AS SELECT namespace, declared_by AS worker, name, CASE WHEN declared_by = {BY_HAND}
        THEN replace(replace(replace(terms, '{{"rate":', ''), ',"per":', '_'), '}}', '') ELSE terms END AS terms
    FROM dibs_limits WHERE terms IS NOT NULL;
    DELETE FROM dibs_limits WHERE running IS NULL;
    ALTER TABLE dibs_limits DROP COLUMN terms;
    DELETE FROM dibs_catalogs WHERE revision IS NULL;
    ALTER TABLE dibs_catalogs DROP COLUMN schedules;
    ALTER TABLE dibs_workers ADD COLUMN schedules_namespace TEXT;
    UPDATE dibs_passes SET namespace = namespace || '#' || queue WHERE queue <> '';
    {"".join(f"ALTER TABLE {table} RENAME {new} TO {old};" for table, old, new in RENAMED_COLUMNS)}
    {"".join(f"ALTER TABLE {new} RENAME TO {old};" for old, new in RENAMED_TABLES)}
    DROP INDEX dibs_by_due;
    CREATE INDEX dibs_journal_first ON dibs_journal (job) WHERE start = 0;
"""
_MARK = f"""
    SET state = 1, due = CASE state WHEN -1 THEN due + {YEAR_3000} WHEN -2 THEN {PENDING_MARK} ELSE {STALLED_MARK} END
    WHERE state < 0
"""
_RENAME_INDEXES = "".join(
    f"ALTER INDEX {new}{end} RENAME TO {old}{end};" for old, new in RENAMED_TABLES for end in ("_pkey", "_of")
)


def make_older(world):
    """No process may use the store meanwhile."""
    if world.name == "postgres":
        _make_older_schema(world)
    else:
        make_older_file(world.path)


def make_older_file(path):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"""
            {_ON_BOTH}
            UPDATE dibs_jobs {_MARK};
            CREATE INDEX dibs_delayed ON dibs_jobs (state, queue, due) WHERE state = 1;
            CREATE TABLE dibs_letters AS
            SELECT seq AS letter, ended AS died, error_group FROM dibs_jobs WHERE error_group NOTNULL;
            DROP INDEX dibs_dead;
            ALTER TABLE dibs_jobs DROP COLUMN error_group;
            CREATE INDEX dibs_dead ON dibs_jobs (state, queue, ended) WHERE state = 3;
            CREATE TABLE passes AS SELECT namespace, task, declaration, ordering, position, last_seq FROM dibs_passes;
            DROP TABLE dibs_passes;
            ALTER TABLE passes RENAME TO dibs_passes;
            ALTER TABLE dibs_meta DROP COLUMN oldest;
            UPDATE dibs_meta SET version = 3;
        """)


def _make_older_schema(world):
    kinds = {name: first.split()[1] for name, (first, *_) in installer.objects().items()}
    numbering = "".join(
        f"ALTER {kind} {name} RENAME TO {_OLD_NAMES.get(name, f'{name}_1')};"
        for name, kind in kinds.items()
        if kind in {"FUNCTION", "TYPE"} and name not in _UNNUMBERED | _NEW_TYPES
    )
    world.sql(f"""
        SET search_path = dibs;
        SELECT set_config('role', relowner::regrole::text, false) FROM pg_class WHERE oid = 'dibs_meta'::regclass;
        {numbering}
        {_ON_BOTH}
        {_RENAME_INDEXES}
        ALTER INDEX dibs_picture_members_open RENAME TO dibs_picture_steps_open;
        UPDATE dibs_states {_MARK};
        CREATE INDEX dibs_delayed ON dibs_states (queue, due, seq) WHERE state = 1;
        ALTER TABLE dibs_passes DROP queue, ADD PRIMARY KEY (namespace, task);
        UPDATE dibs_tasks AS own SET entry = entry || jsonb_build_object(
            'named_queues', ARRAY(SELECT name FROM dibs_profile_queues WHERE profile = own.profile))
        WHERE entry ? 'limit_parts';
        ALTER TABLE dibs_tasks DROP profile;
        INSERT INTO dibs_tasks SELECT started, namespace || '#' || queue.name, task.name, entry
        FROM dibs_profile_queues AS queue JOIN dibs_profile_tasks AS task USING (profile) WHERE started IS NOT NULL
        ORDER BY started DESC ON CONFLICT DO NOTHING;
        DROP TABLE dibs_profile_queues, dibs_profile_tasks;
        DROP FUNCTION dibs_admit, dibs_installation;
        CREATE OR REPLACE FUNCTION dibs_job(id text) RETURNS TABLE (status text, result json, reason text, error text)
        LANGUAGE sql STABLE AS $$ SELECT * FROM "dibs".dibs_read_job_1(id) $$;
        ALTER TABLE dibs_queues ALTER paused SET DEFAULT 0;
        ALTER TABLE dibs_meta DROP oldest, ALTER version DROP DEFAULT, ADD PRIMARY KEY (version),
            REPLICA IDENTITY DEFAULT;
        UPDATE dibs_meta SET version = 1;
    """)
