"""Describes a schema without its data, so that a migrated one can be compared with a fresh one."""

import re
import sqlite3
import subprocess
from contextlib import closing

from tests.support.postgres_node import programs

_SQLITE = """
SELECT entry.name, CASE entry.type WHEN 'index' THEN sql ELSE (
    SELECT json_group_array(json_array(name, type, "notnull", dflt_value, pk)) || (
        SELECT ' ' || wr || strict FROM pragma_table_list(entry.name))
    FROM pragma_table_info(entry.name)) END
FROM sqlite_schema AS entry
"""


def of_sqlite(path):
    with closing(sqlite3.connect(path)) as connection:
        return {name: text and " ".join(text.split()) for name, text in connection.execute(_SQLITE)}


def of_postgres(world):
    """Return the statements of `pg_dump`, without the random id. They include the owners and the rights."""
    dump = [programs() / "pg_dump", "--schema-only", world.url_for(user="postgres")]
    text = subprocess.run(dump, check=True, capture_output=True, text=True).stdout
    return re.sub(r"(?m)^\\(un)?restrict .*|'[0-9a-f-]{36}'", "", text).splitlines()
