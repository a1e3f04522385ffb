"""A search that misses says what it does not look at."""

from contextlib import closing

import pytest

from dibs.operations.argument_scan import NOT_INSIDE
from tests.support.waiting import job

SHOP = """
from dibs import Dibs
app = Dibs()

@app.task(name="ship")
def ship(order: dict, ids: list, **more) -> None: ...
"""


@pytest.fixture(params=["shop", None])
def search(shell, request):
    (shell.directory / "shop.py").write_text(SHOP)
    with closing(shell.open()) as app:
        body = b'{"args": [], "kwargs": {"order": {"id": 7}, "ids": [7], "colour": "red"}}'
        app.broker.send([job("default", task="ship", body=body)])
    return lambda term: shell.ok("jobs", term, DIBS_APP=request.param).err


@pytest.mark.parametrize("term", ["order.id=7", "ids=7"])
def test_a_search_says_that_it_does_not_look_inside_a_value(search, term):
    assert NOT_INSIDE in search(term)


def test_a_miss_on_a_keyword_does_not_deny_its_name(search):
    hint = search("colour=blue")

    assert "No job has colour=blue as a tag or an argument." in hint
    assert NOT_INSIDE not in hint
