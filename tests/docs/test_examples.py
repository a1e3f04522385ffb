"""The examples of every page of the manual. `reader.py` has the rules."""

import re
from pathlib import Path

import pytest

from tests.docs.reader import MANUAL, PAGES, Reader, blocks, missing, name_of

WITH_EXAMPLES = [page for page in MANUAL if any(block.is_example for block in blocks(page.read_text()))]
RECIPES = {page.stem: page for page in MANUAL if page.parent.name in {"recipes", "tasks"}}
#: Programs that try a recipe's code. Each runs as the last example of its page.
CHECKS = {
    RECIPES[file.stem.replace("_", "-")]: file for file in Path(__file__).with_name("recipe_checks").glob("*.py")
}


@pytest.mark.parametrize("page", WITH_EXAMPLES, ids=name_of)
def test_the_examples_of_a_page_run_and_print_what_it_shows(page, tmp_path):
    check = f"```python\n{CHECKS[page].read_text()}```\n" if page in CHECKS else ""

    assert Reader(tmp_path).follow(page.read_text() + check) == []


def test_every_check_has_its_recipe():
    assert CHECKS
    assert set(CHECKS) <= set(WITH_EXAMPLES)


def test_every_mark_is_known():
    marks = {block.mark for page in PAGES for block in blocks(page.read_text())}

    assert {mark for mark in marks if not re.fullmatch(r"|run|run: exit \d+|not run: .+", mark)} == set()


def test_shown_output_may_differ_in_numbers_and_paths_but_not_in_words():
    shown = ["09:00 job done  in /srv/shop", "09:00 job …", "09:00 job failed in /srv/shop", "job done"]

    assert missing(shown, "17:31 job done in /tmp/a\n") == shown[2:]
