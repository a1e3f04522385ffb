"""A shared statement that no longer fits PostgreSQL's replacement fails at import."""

import runpy
from importlib import resources

import pytest

from dibs.brokers.postgres.editing import collect, swap
from dibs.brokers.tables.ledger import arrivals, error_counts, letter_groups


def test_swap_replaces_each_occurrence():
    assert swap("min(a), min(b)", "min(", "least(") == "least(a), least(b)"


def test_a_statement_cannot_have_two_replacements():
    with pytest.raises(ValueError, match="two replacements: SELECT 1"):
        collect([("SELECT 1", "SELECT 2"), ("SELECT 1", "SELECT 3")])


@pytest.mark.parametrize(
    ("subject", "module", "name", "changed"),
    [
        ("ledger", arrivals, "LAST_UNREAD", "SELECT 1"),
        ("ledger", error_counts, "EVICT", "DELETE FROM dibs_errors WHERE rowid IN (SELECT 1) RETURNING id"),
        ("reads", letter_groups, "EXAMPLES", "SELECT 1"),
    ],
)
def test_a_missing_part_or_name_fails_at_import(monkeypatch, subject, module, name, changed):
    path = str(resources.files("dibs.brokers.postgres.statements") / f"{subject}.py")

    monkeypatch.setattr(module, name, changed)
    with pytest.raises(LookupError, match="his statement"):
        runpy.run_path(path)

    monkeypatch.delattr(module, name)
    with pytest.raises(AttributeError, match=name):
        runpy.run_path(path)


def test_no_replacement_is_built_with_an_unchecked_replace():
    files = [file for file in resources.files("dibs.brokers.postgres.statements").iterdir() if file.is_file()]

    assert files
    assert [file.name for file in files if ".replace(" in file.read_text()] == []
