"""Gives today's tables the form that dibs 0.7.0 has left. `tests/compat/` migrates those of the real releases."""

import sqlite3
from contextlib import closing

from dibs.brokers.postgres import installer, migration
from dibs.brokers.tables.migration import RENAMED_COLUMNS

_UNNUMBERED = {"dibs_enqueue", "dibs_job", "dibs_installation", "dibs_installation_1", "dibs_admit"}
_NEW_TYPES = {"dibs_heartbeat", "dibs_place", "dibs_rate"}
_OLD_NAMES = {new: old for old, new in migration._SUCCESSORS.items()}
_OLD_NAMES |= {"dibs_enqueue_call": "dibs_enqueue_call_3", "dibs_wake": "dibs_wake_2", "dibs_warn": "dibs_warn_2"}
_RENAME_BACK = "".join(f"ALTER TABLE {table} RENAME {new} TO {old};" for table, old, new in RENAMED_COLUMNS)


def make_older(world):
    """No process may use the store meanwhile."""
    if world.name == "postgres":
        _make_older_schema(world)
    else:
        make_older_file(world.path)


def make_older_file(path):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"""
            {_RENAME_BACK}
            ALTER TABLE dibs_meta DROP COLUMN oldest;
            UPDATE dibs_meta SET version = 3;
            CREATE INDEX dibs_journal_first ON dibs_journal (job) WHERE start = 0;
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
        {numbering}
        {_RENAME_BACK}
        DROP FUNCTION dibs_admit, dibs_installation;
        CREATE OR REPLACE FUNCTION dibs_job(id text) RETURNS TABLE (status text, result json, reason text, error text)
        LANGUAGE sql STABLE AS $$ SELECT * FROM "dibs".dibs_read_job_1(id) $$;
        ALTER TABLE dibs_queues ALTER paused SET DEFAULT 0;
        ALTER TABLE dibs_meta DROP oldest, ALTER version DROP DEFAULT, ADD PRIMARY KEY (version),
            REPLICA IDENTITY DEFAULT;
        UPDATE dibs_meta SET version = 1;
        CREATE INDEX dibs_journal_first ON dibs_journal (job) WHERE start = 0;
    """)
