"""The manual is complete, current and readable on a code host. Sphinx checks its links to headings."""

import re

from dibs.brokers.rabbitmq.queues import wire
from dibs.cli.main import _parser
from dibs.model import headers
from tests.docs.reader import DOCS, MANUAL, PAGES, ROOT, name_of
from tools import reference

OUTSIDE = [page for place in (".", "bench", "examples/*", "src/**", "tests") for page in ROOT.glob(f"{place}/*.md")]


def links(page):
    return {(page.parent / target).resolve() for target in re.findall(r"\]\(([\w./-]+)[#)]", page.read_text())}


def test_the_reference_names_every_command_and_option():
    sections = dict(part.split("\n", 1) for part in (DOCS / "reference" / "cli.md").read_text().split("\n## "))

    for name, parser in reference._commands("dibs", _parser()):
        assert {flag for flag in parser._option_string_actions if flag not in sections[name]} <= {"-h", "--help"}


def test_the_lists_of_the_indexes_have_every_page_once():
    listed = [
        (index.parent / target).resolve()
        for index in MANUAL
        if index.name == "index.md"
        for target in re.findall(r"(?m)^- \[.+?\]\(([\w./-]+\.md)\)", index.read_text())
    ]

    assert sorted([DOCS / "index.md", *listed]) == MANUAL


def test_every_link_leads_to_a_file():
    pages = [*MANUAL, *OUTSIDE]

    assert [(name_of(page), target) for page in pages for target in links(page) if not target.exists()] == []


def test_links_from_outside_the_manual_lead_to_headings():
    def anchors(page):
        headings = re.findall(r"(?m)^#+ (.*)", page.read_text())
        return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}

    assert [
        (name_of(page), target, anchor)
        for page in OUTSIDE
        for target, anchor in re.findall(r"\]\(([\w./-]*)#([\w-]+)\)", page.read_text())
        if anchor not in anchors(page.parent / (target or page.name))
    ] == []


def test_the_source_names_pages_that_exist():
    files = [*ROOT.glob("src/**/*.py"), *ROOT.glob("examples/**/*.py")]
    named = {name for file in files for name in re.findall(r"docs/[\w/-]+\.md", file.read_text())}

    assert named
    assert {name for name in named if not (ROOT / name).exists()} == set()


def test_no_page_needs_sphinx():
    assert [name_of(page) for page in PAGES if "```{" in page.read_text()] == []


def test_the_wire_page_names_every_header():
    text = (DOCS / "reference" / "wire.md").read_text()
    names = {*wire._CHECKS, headers.TAGS, headers.TIMEOUT, headers.RETRIES, headers.ON_DEAD}

    assert {name for name in names if f"`{name}`" not in text} == set()


def test_the_guarantees_name_tests_that_exist():
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "tests" / "GUARANTEES.md").read_text()))
    source = "".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))

    assert named
    assert named - set(re.findall(r"def (test_\w+)", source)) == set()


def test_the_reference_has_every_finding_of_the_doctor():
    source = "".join(path.read_text() for path in ROOT.glob("src/dibs/tools/doctor/*.py"))
    section = (DOCS / "reference" / "cli.md").read_text().partition("## dibs doctor")[2].partition("\n## ")[0]

    findings = set(re.findall(r'name="([a-z-]+)"', source))

    assert findings
    assert findings - set(re.findall(r"[a-z-]+", section)) == set()
