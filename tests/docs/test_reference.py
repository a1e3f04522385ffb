"""The generated reference states shared things once, and still names everything that is public."""

import re

import dibs
from tests.docs.reader import DOCS, ROOT
from tests.interface import INTERNAL


def read(page):
    return (DOCS / "reference" / page).read_text()


def sections(page):
    return dict(part.split("\n", 1) for part in read(page).split("\n## ")[1:])


def documented_names():
    """Return the full names that have a heading, or a place in a list of their own class."""
    parts = sections("api.md") | sections("errors.md")
    names = {*parts, *re.findall(r"`(dibs\.[\w.]+)`", read("api.md"))}
    for owner, text in parts.items():
        attributes = "".join(re.findall(r"\*\*Attributes:\*\*\n\n((?:.+\n)+)", text))
        twins = "".join(re.findall(r"(?m)^\*\*\[.*", text))
        members = re.findall(r"(?m)^### \w+\.(\w+)", text)
        members += re.findall(r"(?m)^- `(\w+)", attributes) + re.findall(r"`(\w+)`", twins)
        names.update(f"{owner}.{member}" for member in members)
    for owner, text in re.findall(r"`(dibs\.\w+)`: (.*)", parts["dibs.Outcome"]):
        names.update(f"{owner}.{member}" for member in re.findall(r"`(\w+)`", text))
    return names


def test_every_public_name_and_member_is_in_the_reference():
    public = set(re.findall(r"(?m)^name (\S+)$", (ROOT / "tests" / "interface.txt").read_text()))

    assert {"dibs.Task.aenqueue", "dibs.JobInfo.started_at", "dibs.Done.result"} <= public
    assert public - documented_names() == set(), "Give each a topic in tools/reference.py, and run: make reference"


def test_the_names_of_the_first_table_have_the_first_entries():
    table = re.findall(r"(?m)^\| \[`([\w.]+)`\]", read("api.md"))
    entries = re.findall(r"(?m)^## dibs\.(\S+)", read("api.md"))

    assert entries[: len(table)] == table != []


def test_no_two_headings_have_the_same_anchor():
    anchors = re.findall(r"(?m)^#+ (.*)", read("api.md").lower().replace(".", ""))

    assert {anchor for anchor in anchors if anchors.count(anchor) > 1} == set()


def test_an_internal_member_is_neither_listed_nor_in_the_reference():
    internal = {f"dibs.{name}.{member}" for name, members in INTERNAL.items() for member in members}
    listed = set((ROOT / "tests" / "interface.txt").read_text().split())

    assert internal & (listed | documented_names()) == set()


def test_every_internal_member_exists():
    for name, members in INTERNAL.items():
        assert set(members) <= set(dir(getattr(dibs, name)))


def test_no_entry_only_repeats_the_rule_for_twins():
    assert re.findall(r".*(?:without blocking the event loop|` as an aware datetime)\.", read("api.md")) == []


def test_a_common_option_is_described_once():
    rows = re.findall(r"(?m)^\| `--.*", sections("cli.md")["Common options"])

    assert {read("cli.md").count(row) for row in rows} == {1}


def test_a_command_keeps_its_own_description_of_a_common_option():
    assert "| `--url URL` | broker URL (default: a temporary SQLite file) |" in sections("cli.md")["dibs demo"]
