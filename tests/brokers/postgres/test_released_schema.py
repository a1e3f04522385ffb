"""Released tables and functions never change: the installer skips the names that a database already has."""

from pathlib import Path

from tests.brokers.postgres.fingerprints import fingerprint, fingerprints


def test_the_schema_is_the_listed_one():
    listed = set(Path(__file__).with_name("fingerprints.txt").read_text().splitlines())

    found = set(fingerprints())

    assert listed - found == set(), (
        "Existing databases have these, and older workers use them. Leave them as they are, and add a column with "
        "ALTER TABLE, or a function, view or index with a new name."
    )
    assert found - listed == set(), "If these are meant to be permanent, list them as fingerprints.py describes."


def test_a_fingerprint_ignores_only_comments_and_layout():
    same = ["SELECT a, '-- b'", "SELECT a , -- the job's\n    '-- b'"]
    others = ["SELECT c, '-- b'", "SELECT a, '-- c'", "SELECT a, '--  b'"]

    assert len({fingerprint(sql) for sql in same}) == 1
    assert len({fingerprint(sql) for sql in same + others}) == 1 + len(others)
