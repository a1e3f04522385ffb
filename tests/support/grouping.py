"""Makes the few jobs of a test travel as those of a backlog do: as the columns of `dibs.brokers.batches`.

On the SQL engines, even one job is then claimed as a `Group`. If it is done as an executor reports it, with a run
and a result, the consumer gets it in a `DoneGroup`.
"""

import random
from itertools import groupby

import pytest

from dibs.brokers import batches
from dibs.brokers.batches import Group, join, parts_of, with_outcomes
from dibs.brokers.postgres.consumer.consumer import PostgresConsumer
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.brokers.sql.consumer.held import Held
from dibs.outcome import Done


@pytest.fixture(autouse=True, name="grouping")
def grouping_fixture(request):
    """Use groups in one half of the tests. The seed chooses it."""
    seed = request.config.getoption("randomly_seed", 0)
    with pytest.MonkeyPatch.context() as patch:
        if random.Random(f"{seed} {request.node.name}").random() < 0.5:
            print(f"With seed {seed}, this test uses groups.")
            turn_on(patch.setattr)
        yield


def is_on():
    """Tell whether this process uses groups. Its consumers in other processes should do the same."""
    return batches.SMALLEST_GROUP == 1


def turn_on(assign=setattr):
    """Use groups in this process."""
    if is_on():
        return
    claimed, add = {}, Held.add

    def add_and_remember(held, deliveries):
        for part in parts_of(deliveries):
            claimed.update(dict.fromkeys(map(_key, part), part if type(part) is Group else None))
        add(held, deliveries)

    def with_groups(method):
        return lambda consumer, outcomes, *rest: method(consumer, regroup(outcomes, claimed), *rest)

    assign(batches, "SMALLEST_GROUP", 1)
    assign(Held, "add", add_and_remember)
    for owner, name in (SqlConsumer, "settle"), (SqlConsumer, "exchange"), (PostgresConsumer, "settle"):
        assign(owner, name, with_groups(getattr(owner, name)))


def regroup(outcomes, claimed):
    """Return the same outcomes in the same order, with as many as possible in groups."""
    found = [(_find_group(*each, claimed), each) for each in outcomes]
    if not any(group for group, _ in found):
        return outcomes
    parts = []
    for group, neighbours in groupby(found, lambda each: each[0]):
        own = [each for _, each in neighbours]
        if group is None:
            parts.append(own)
            continue
        places = [group.seqs.index(delivery.receipt[0]) for delivery, _ in own]
        if places == sorted(set(places)):
            parts.append(as_done(group.pick(places), [outcome for _, outcome in own]))
        else:
            parts += [as_done(group.pick([place]), [end]) for place, (_, end) in zip(places, own, strict=True)]
    return join(*parts)


def as_done(deliveries, outcomes):
    """Return deliveries with outcomes that are simply done, as a supervisor joins them."""
    values = [(done.run.started, done.run.ended, done.result, done.run.log or None) for done in outcomes]
    return with_outcomes(deliveries, *zip(*values, strict=True))


def is_simply_done(outcome):
    """Tell whether a `DoneGroup` can hold an outcome."""
    return type(outcome) is Done and outcome.run is not None and outcome.result is not None and outcome.note is None


def _find_group(delivery, outcome, claimed):
    group = claimed.get(_key(delivery)) if is_simply_done(outcome) else None
    is_unchanged = group is not None and group[group.seqs.index(delivery.receipt[0])] == delivery
    return group if is_unchanged else None


def _key(delivery):
    return delivery.message.id, delivery.receipt  # two databases give the same receipts
