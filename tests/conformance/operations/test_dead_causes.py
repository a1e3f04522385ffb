"""The summary of dead letters."""

import traceback

from dibs.cli.output.dead_letter_format import as_summary, dated
from dibs.model.error_groups import group_letters
from dibs.model.selection import EVERY, Selection
from dibs.outcome import Dead, cause_of, clip_error
from tests.support.settling import take
from tests.support.waiting import job, until


def text_of(error, cause=None):
    try:
        raise error from cause
    except type(error):
        return clip_error(traceback.format_exc())


def test_the_causes_are_those_of_the_selected_letters(world):
    broker = world.open()
    consumer, held = take(broker, job("a", task="t"), job("a", task="u"), job("a"))
    consumer.settle([(each, Dead("failed" if each.message.task else "buried", each.message.id)) for each in held])
    until(lambda: len(broker.dead("a", limit=9)) == 3)
    first = frozenset({held[0].message.id})

    for selection in (
        EVERY,
        Selection(task="t"),
        Selection(reason="buried"),
        Selection(ids=first),
        Selection(died_before=1),
    ):
        assert set(broker.dead_causes("a", selection)) == set(map(cause_of, broker.each_dead("a", selection)))


def test_letters_are_grouped_by_the_type_that_was_raised_last():
    errors = [
        text_of(AttributeError()),
        text_of(AttributeError("two lines\nKeyError: no")),
        text_of(AttributeError("long " * 5000)),
        text_of(AttributeError("newest"), KeyError("cause")),
        "The executor died.",
        "The worker died.",
        text_of(ExceptionGroup("several", [AttributeError("inner")])),
        text_of(OSError("refused")),
    ]

    rows = as_summary(group_letters(("t", "failed", error, died) for died, error in enumerate(errors)), "a")

    assert [(row["exception"], row["count"], row["oldest"], row["newest"]) for row in rows] == [
        ("AttributeError", 4, 0, 3),
        (None, 2, 4, 5),
        ("ExceptionGroup", 1, 6, 6),
        ("OSError", 1, 7, 7),
    ]
    assert dated(rows[0])["error"] == "AttributeError: newest"
