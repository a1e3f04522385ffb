"""Groups of errors: their counts over time, and the jobs and dead letters that belong to them."""

from dibs.ledger import periods
from dibs.model.error_groups import group_letters, kind_of
from dibs.model.message import now_ms
from dibs.model.selection import EVERY, Selection
from dibs.outcome import Dead, Done, RetryIn, Run
from tests.support.errors import listed, report, traceback_of
from tests.support.settling import take
from tests.support.waiting import job, until

HOUR = periods.HOUR


def test_deaths_and_retries_are_counted_selected_and_replayed_by_group(world):
    broker, now = world.open(), now_ms()
    consumer, held = take(broker, *(job("a", task="t") for _ in range(5)), job("a", task="p", is_private=True))
    early, late = Run(now - 5 * HOUR - 1, now - 5 * HOUR), Run(now - HOUR - 1, now - HOUR)
    outcomes = [
        Dead("failed", traceback_of("KeyError: 1"), run=early),
        Dead("failed", traceback_of("KeyError: 2"), run=late),
        RetryIn(3600, held[2].message.after_failure(traceback_of("KeyError: 2")), late),
        Dead("failed", traceback_of("OSError: 3"), run=early),
        Done(run=late),
        Dead("failed", traceback_of("KeyError: secret"), run=late),
    ]
    ids = [each.message.id for each in held]
    key, other = (kind_of("t", "failed", traceback_of(name)).id for name in ("KeyError", "OSError"))

    consumer.settle(list(zip(held, outcomes, strict=True)))
    until(lambda: sum(group.dead + group.retried for group in report(broker).groups) == 5)
    until(lambda: len(broker.dead("a", limit=9)) == 4)

    largest, *_ = report(broker).groups
    assert (largest.id, largest.dead, largest.retried, largest.letters, sum(largest.counts)) == (key, 2, 1, 2, 3)
    assert (largest.first, largest.last, largest.message) == (early.ended, late.ended, "KeyError: 2")
    (private,) = report(broker, task="p").groups
    assert (private.exception, private.line, private.message, private.job) == (None, None, None, ids[5])
    recent = report(broker, now - 2 * HOUR, limit=1)
    assert [(group.dead, group.letters, group.began) for group in recent.groups] == [(1, 2, early.ended)]
    assert (recent.left_out, recent.other_letters) == (1, 1)
    assert {group.id for group in report(broker, 0, now - 2 * HOUR).groups} == {key, other}

    assert (listed(broker, key), listed(broker, private.id)) == (set(ids[:3]), {ids[5]})
    assert [letter.id for letter in broker.dead("a", Selection(error=private.id), limit=9)] == [ids[5]]
    for selection in (EVERY, Selection(error=key), Selection(task="p")):
        scanned = {(each.kind, each.count) for each in group_letters(broker.dead_causes("a", selection))}
        assert {(each.kind, each.count) for each in broker.ledger.letter_groups("a", selection)} == scanned

    consumer.close()
    assert (broker.replay("a", Selection(error=key)), broker.drop("a", Selection(error=other))) == (2, 1)
    until(lambda: sum(group.letters for group in report(broker).groups) == 1)
    assert [(group.dead, group.letters) for group in report(broker, error=key).groups] == [(2, 0)]
    assert listed(broker, key) == {ids[2]}
