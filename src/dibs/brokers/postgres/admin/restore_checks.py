"""Finds what a partial restore or a copy has broken, and the SQL that repairs it. It only reads.

The installer adds missing objects by their names. These defects are inside objects that exist.
"""
# ruff: noqa: S608 -- built from constants and quoted names

import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from dibs.brokers.postgres import installer
from dibs.brokers.postgres.libpq.binding import dollar_quote, literal, quote
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.model.diagnostics import Defect

#: How many of the oldest and of the newest jobs are checked. A restore loads all rows of a table or none.
_SAMPLE = 1000
_KEY = re.compile(r"(?m)(?:^ +|\()(?:(\w+) [^,\n]*?)?(PRIMARY KEY|UNIQUE)(?: \((.*?)\))?")
_IDENTITY = re.compile(r"(\w+) +bigint GENERATED")
_SCHEMA_IN_BODY = re.compile(r"INSERT INTO (.*?)\.dibs_calls ")

# Served by the catalogs' indexes. A sequence depends on its table's column.
_TABLES = """
SELECT relname::text,
       ARRAY(SELECT (SELECT string_agg(attname, ', ' ORDER BY attname) FROM pg_attribute
                     WHERE attrelid = c.oid AND attnum = ANY (indkey))
             FROM pg_index WHERE indrelid = c.oid AND indisunique AND indisvalid AND indpred IS NULL),
       sequence::regclass::text, has_table_privilege(c.oid, 'SELECT') AND has_sequence_privilege(sequence, 'SELECT')
FROM pg_class c LEFT JOIN LATERAL (
    SELECT objid AS sequence FROM pg_depend
    WHERE refclassid = 'pg_class'::regclass AND refobjid = c.oid AND classid = refclassid
      AND (SELECT true FROM pg_sequence WHERE seqrelid = objid) LIMIT 1) AS owned ON true
WHERE relname = ANY (CAST(? AS name[])) AND relnamespace = to_regnamespace(quote_ident(?))::oid ORDER BY relname
"""
_BODY = """
SELECT prosrc FROM pg_proc WHERE proname = 'dibs_insert' AND pronamespace = to_regnamespace(quote_ident(?))::oid
"""
# Served by the primary key. The snapshot is older than the sequence's value, so a concurrent insert does not count.
_IS_BEHIND = """
SELECT EXISTS (SELECT FROM {table} WHERE {column} >= (SELECT last_value + is_called::integer FROM {sequence}))
"""
# Served by the primary keys.
_HAS_INCOMPLETE = f"""
SELECT EXISTS (SELECT FROM (
    (SELECT seq FROM {{table}} ORDER BY seq LIMIT {_SAMPLE})
    UNION ALL (SELECT seq FROM {{table}} ORDER BY seq DESC LIMIT {_SAMPLE})) AS job{{where}})
"""
# Only a body that is stored as text keeps the old name.
_DROP_FUNCTIONS = (
    "BEGIN EXECUTE (SELECT 'DROP FUNCTION ' || string_agg(oid::regprocedure::text, ', ') || ' CASCADE' FROM pg_proc "
    "WHERE pronamespace = {}::regnamespace AND starts_with(proname, 'dibs_') AND prosrc <> ''); END"
)


class _Table(NamedTuple):
    name: str
    #: The sorted columns of each unique index, as "a, b".
    keys: list[str]
    sequence: str | None
    may_read_sequence: bool | None


def find_defects(connection: PostgresConnection, schema: str) -> list[Defect]:
    """Return the defects that make writes fail. The work does not depend on the number of jobs."""
    definitions = installer.tables()
    body = connection.execute(_BODY, (schema,))
    tables = [_Table(*row) for row in connection.execute(_TABLES, (list(definitions), schema))]
    identities = {name: found[1] for name, text in definitions.items() if (found := _IDENTITY.search(text))}
    if bare := [table.name for table in tables if table.name in identities and table.sequence is None]:
        return [Defect(name="missing-defaults", what=f"The identity column of {', '.join(bare)} has no sequence.")]
    defects = [defect for (text,) in body for defect in _renamed(text, schema)]
    # Without its key, a table would be read in full to check its sequence.
    return defects + (list(_missing_keys(tables, schema)) or list(_behind(connection, tables, identities, schema)))


def _renamed(body: str, schema: str) -> Iterator[Defect]:
    found = _SCHEMA_IN_BODY.search(body)
    if found is not None and found[1] not in {schema, quote(schema)}:
        block = _DROP_FUNCTIONS.format(literal(quote(schema)))
        mark = dollar_quote(block)
        yield Defect(
            name="schema-renamed",
            what=f"dibs' functions in the schema {quote(schema)} use the tables of the schema {found[1]}.",
            repair=f"DO {mark}{block}{mark};",
        )


def _missing_keys(tables: list[_Table], schema: str) -> Iterator[Defect]:
    definitions = installer.tables()
    lacking = [
        (table.name, f"{kind} ({one or several})")
        for table in tables
        for one, kind, several in _KEY.findall(definitions[table.name])
        if ", ".join(sorted((one or several).split(", "))) not in table.keys
    ]
    if not lacking:
        return
    names = list(dict.fromkeys(name for name, _ in lacking))
    repair = [f"ALTER TABLE {quote(schema)}.{name} ADD {key};" for name, key in lacking]
    if "dibs_queues" in names:  # each worker that has started since has added its queues again
        queues = f"{quote(schema)}.dibs_queues"
        repair.insert(0, f"DELETE FROM {queues} a USING {queues} b WHERE a.name = b.name AND a.ctid > b.ctid;")
    others = f" and {len(names) - 1} more of dibs' tables" if len(names) > 1 else ""
    what = f"A primary key or unique constraint is missing on {names[0]}{others}."
    yield Defect(name="missing-keys", what=what, repair=" ".join(repair))


def _behind(
    connection: PostgresConnection, tables: list[_Table], identities: dict[str, str], schema: str
) -> Iterator[Defect]:
    asked = []
    for table in tables:
        if table.name in identities and table.sequence is not None and table.may_read_sequence:
            name, column = f"{quote(schema)}.{table.name}", identities[table.name]
            answer = connection.execute_verbatim(
                _IS_BEHIND.format(table=name, column=column, sequence=table.sequence)
            )
            asked.append(
                (table.name, f"SELECT setval({literal(table.sequence)}, max({column})) FROM {name};", answer)
            )
    if repairs := {name: repair for name, repair, answer in asked if answer.fetchone()[0]}:
        what = f"The sequence of {', '.join(repairs)} is behind the stored rows."
        yield Defect(name="sequences-behind", what=what, repair=" ".join(repairs.values()))


def find_incomplete_jobs(connection: PostgresConnection, schema: str, missing: Collection[str]) -> list[Defect]:
    """Return a defect if jobs have a state, but no call. `missing` is from `installer.missing`."""
    without_call = f" WHERE NOT EXISTS (SELECT FROM {quote(schema)}.dibs_calls WHERE seq = job.seq)"
    where = "" if "dibs_calls" in missing else without_call
    repairs = {}
    for name in ("dibs_states", "dibs_finished"):
        table = f"{quote(schema)}.{name}"
        statement = _HAS_INCOMPLETE.format(table=table, where=where)
        if name not in missing and connection.execute_verbatim(statement).fetchone()[0]:
            repairs[name] = f"DELETE FROM {table} AS job{where};"
    what = f"Jobs in {' and '.join(repairs)} have no row in dibs_calls, which holds their task and arguments."
    return [Defect(name="jobs-incomplete", what=what, repair=" ".join(repairs.values()))] if repairs else []
