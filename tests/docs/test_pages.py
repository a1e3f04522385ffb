"""The manual agrees with the product."""

import argparse
import re
from collections.abc import Iterator

from dibs.brokers.rabbitmq.queues import wire
from dibs.cli.main import _parser
from tests.docs.reader import DOCS, ROOT


def commands() -> Iterator[tuple[str, argparse.ArgumentParser]]:
    """Yield each command and verb with its parser."""
    waiting = [("dibs", _parser())]
    while waiting:
        name, parser = waiting.pop()
        yield name, parser
        for action in parser._actions:
            if isinstance(action, argparse._SubParsersAction):
                waiting += [(f"{name} {verb}", inner) for verb, inner in action.choices.items()]


def test_the_reference_names_every_command_and_option() -> None:
    text = (DOCS / "reference" / "cli.md").read_text()
    options = {
        option
        for _, parser in commands()
        for action in parser._actions
        for option in action.option_strings
        if option not in {"-h", "--help"}
    }

    assert {name for name, _ in commands() if name not in re.sub(r" +", " ", text)} == set()
    assert {option for option in options if option not in text} == set()


def test_the_wire_page_names_every_header() -> None:
    text = (DOCS / "reference" / "wire.md").read_text()

    assert {name for name in wire._CHECKS if f"`{name}`" not in text} == set()


def test_the_errors_page_shows_the_tree_of_the_errors_module() -> None:
    from dibs import errors

    tree = re.findall(r"[├└]── .*", errors.__doc__ or "")
    text = (DOCS / "reference" / "errors.md").read_text()

    assert tree
    assert [line for line in tree if line not in text] == []


def test_the_guarantees_name_tests_that_exist() -> None:
    named = set(re.findall(r"`(test_\w+)`", (DOCS / "background" / "guarantees.md").read_text()))
    there = {
        found
        for path in (ROOT / "tests").rglob("test_*.py")
        for found in re.findall(r"def (test_\w+)", path.read_text())
    }

    assert named
    assert named <= there


def test_the_guide_to_the_doctor_has_every_finding_and_no_other() -> None:
    source = "".join(path.read_text() for path in (ROOT / "src" / "dibs" / "doctor").glob("*.py"))
    rows = re.findall(r"^\| (`.*?`) \|", (DOCS / "guides" / "doctor.md").read_text(), re.MULTILINE)

    told = set(re.findall(r'name="([a-z-]+)"', source))

    assert told
    assert told == {name for row in rows for name in re.findall(r"`([a-z-]+)`", row)}
