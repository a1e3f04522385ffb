"""Released tables and functions never change: the installer skips the names that a database already has."""

import re
from pathlib import Path

from dibs.brokers.postgres import enqueueing, installer
from tests.brokers.postgres.fingerprints import fingerprint, fingerprints

ENGINE = Path(installer.__file__).parent


def test_the_schema_is_the_listed_one():
    listed = set(Path(__file__).with_name("fingerprints.txt").read_text().splitlines())

    found = set(fingerprints())

    assert listed - found == set(), (
        "Existing databases have these, and older workers use them. Leave them as they are, and add a column with "
        "ALTER TABLE, or a function, view or index with a new name."
    )
    assert found - listed == set(), "If these are meant to be permanent, run: make reference"


def test_a_fingerprint_ignores_only_comments_and_layout():
    same = ["SELECT a, '-- b'", "SELECT a , -- the job's\n    '-- b'"]
    others = ["SELECT c, '-- b'", "SELECT a, '-- c'", "SELECT a, '--  b'"]

    assert len({fingerprint(sql) for sql in same}) == 1
    assert len({fingerprint(sql) for sql in same + others}) == 1 + len(others)


def test_the_superseded_functions_and_no_others_are_in_their_own_file():
    objects = {name: re.sub(r"--.*", "", ";".join(parts)) for name, parts in installer.objects().items()}
    functions = {name for name, sql in objects.items() if sql.startswith("CREATE FUNCTION")}
    python = "".join(path.read_text() for path in ENGINE.rglob("*.py"))
    called = set(re.findall(r"(dibs_\w+)\(", python)) | {enqueueing.FUNCTION, installer._ENQUEUE, "dibs_job"}
    waiting, used = (called & functions) | (objects.keys() - functions), {"dibs_enqueue"}

    while waiting := waiting - used:
        used |= waiting
        waiting = {name for caller in waiting for name in re.findall(r"dibs_\w+", objects[caller])} & functions

    assert set(re.findall(r"CREATE FUNCTION (\w+)", (ENGINE / "schema/older.sql").read_text())) == functions - used
