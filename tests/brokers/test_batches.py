"""Groups, and everything that holds them, behave as the plain lists and dicts that they stand for."""

import random
from itertools import count

import pytest
from msgspec.structs import replace

from dibs.brokers import batches
from dibs.brokers.batches import Columns, DoneGroup, Group, join, parts_of, ungrouped, with_outcomes
from dibs.brokers.sql.consumer.held import Held
from dibs.model.message import Delivery, Message
from dibs.outcome import Done, Released, Run
from dibs.worker.supervisor.executors.runs import Runs
from tests.support.grouping import as_done

COMMON = Message(body=b"", queue="q", id="", priority=7, content_type="application/json")


@pytest.fixture(params=range(12))
def chance(request, monkeypatch):
    monkeypatch.setattr(batches, "SMALLEST_GROUP", (1, 3, batches.SMALLEST_GROUP)[request.param % 3])
    return random.Random(request.param)


def random_group(chance, claim):
    """Return a group, and the list that it stands for. Each claim takes its seqs from the same few."""
    seqs = sorted(chance.sample(range(40), chance.randint(1, 30)))
    has_dues, has_expiry, has_headers = (chance.random() < 0.4 for _ in range(3))
    messages = [
        replace(
            COMMON,
            id=f"{claim}-{seq}",
            task=chance.choice("tu"),
            body=b"%d" % seq,
            enqueued=1000 + seq,
            due=chance.choice([None, 2000 + seq]) if has_dues else None,
            expires=chance.choice([None, 3000 + seq]) if has_expiry else None,
            headers=chance.choice([{}, {"trace": seq}]) if has_headers else {},
        )
        for seq in seqs
    ]

    def column(name):
        values = [getattr(each, name) for each in messages]
        return values if any(values) else None

    columns = Columns(COMMON, *map(column, ("id", "task", "enqueued", "body", "due", "expires", "headers")))
    plain = [Delivery(message=each, receipt=(seq, claim)) for each, seq in zip(messages, seqs, strict=True)]
    return Group(columns, seqs, claim), plain


def random_batch(chance, claims):
    """Return groups and lists as one sequence, and the list that it stands for."""
    parts, plain = [], []
    for _ in range(chance.randint(1, 4)):
        group, own = random_group(chance, next(claims))
        parts += [group if chance.random() < 0.7 else own, []]
        plain += own
    return join(*parts), plain


def random_places(chance, length):
    """Return ascending places: neighbours, or any."""
    if chance.random() < 0.5:
        return list(range(length)[chance.randint(0, length // 2) : chance.randint(length // 2, length)])
    return sorted(chance.sample(range(length), chance.randint(0, length)))


def check_sequence(chance, found, plain, *, depth=2):
    assert (len(found), bool(found), list(found)) == (len(plain), bool(plain), plain)
    for place in chance.sample(range(-len(plain), len(plain)), min(4, len(plain))):
        assert found[place] == plain[place]
    for place in len(plain), -len(plain) - 1:
        with pytest.raises(IndexError):
            found[place]
    for _ in range(5 if depth else 0):
        bounds = [chance.choice([None, chance.randint(-len(plain) - 2, len(plain) + 2)]) for _ in range(2)]
        cut = slice(*bounds, chance.choice([None, None, None, 2, -1]))
        check_sequence(chance, found[cut], plain[cut], depth=depth - 1)


def test_a_group_is_the_list_of_its_deliveries(chance):
    group, plain = random_group(chance, 1)

    check_sequence(chance, group, plain)
    assert group.columns.messages() == [each.message for each in plain]
    for _ in range(10):
        places = random_places(chance, len(plain))
        picked = group.pick(places)
        assert list(picked) == [plain[place] for place in places]
        assert type(picked) is (Group if len(places) >= batches.SMALLEST_GROUP else list)


def test_changing_one_delivery_of_a_group_changes_no_other(chance):
    group, plain = random_group(chance, 1)

    group[0].message.headers["changed"] = group[0].message.properties["changed"] = 1

    assert list(group)[1:] == plain[1:]


def test_joined_sequences_are_their_concatenation(chance):
    claims = count(1)
    (first, first_plain), (second, second_plain) = random_batch(chance, claims), random_batch(chance, claims)

    joined = join(first, (), second)

    check_sequence(chance, joined, first_plain + second_plain)
    assert (list(first), list(second)) == (first_plain, second_plain)
    assert list(ungrouped(joined)) == [each for part in parts_of(joined) if type(part) is list for each in part]


def test_without_groups_a_join_is_a_new_list():
    only = [1, 2]

    assert (join(only, (), (3,)), join(only), join()) == ([1, 2, 3], [1, 2], [])
    assert join(only) is not only


def test_each_delivery_gets_its_own_outcome_and_groups_stay_groups(chance):
    batch, plain = random_batch(chance, count(1))
    values = [(place, 2 * place, b"%d" % place, chance.choice([None, [str(place)]])) for place in range(len(plain))]

    ended = with_outcomes(batch, *zip(*values, strict=True))

    outcomes = [Done(result, run=Run(start, end, log or [])) for start, end, result, log in values]
    check_sequence(chance, ended, list(zip(plain, outcomes, strict=True)))
    assert [type(part) is DoneGroup for part in parts_of(ended)] == [type(part) is Group for part in parts_of(batch)]


def test_held_deliveries_are_a_dict_by_receipt(chance):
    held, plain, claims, seen = Held(), {}, count(1), []
    for _ in range(25):
        step = chance.choice(["add", "done", "done", "release", "remove"]) if seen else "add"
        if step == "add":
            batch, own = random_batch(chance, claims)
            held.add(batch)
            if chance.random() < 0.2:  # as after a check for paused tasks
                held.remove(each.receipt for each in own)
                held.add(batch := own)
            plain |= {each.receipt: each for each in own}
            seen += parts_of(batch)
            continue
        part = chance.choice(seen)  # some of its jobs have ended already
        places = random_places(chance, len(part)) or [0]
        some = part.pick(places) if type(part) is Group else [part[place] for place in places]
        if step == "done":
            held.settle(as_done(some, [Done(b"1", run=Run(1, 2))] * len(some)))
        elif step == "release":
            held.settle([(each, Released()) for each in reversed(some)])
        else:
            held.remove(each.receipt for each in some)
        for each in some:
            plain.pop(each.receipt, None)

        assert (len(held), dict(held)) == (len(plain), plain)
        for receipt in (each.receipt for each in part):
            assert (receipt in held, held.get(receipt)) == (receipt in plain, plain.get(receipt))

    held.remove(plain)
    assert vars(held) == vars(Held())


def test_the_runs_of_an_executor_are_a_dict_by_number(chance):
    runs, plain, claims, numbers = Runs(), {}, count(1), count(1)
    for _ in range(25):
        step = chance.choice(["add", "take", "take", "replace"]) if plain else "add"
        if step == "add":
            for part in parts_of(random_batch(chance, claims)[0]):
                own = [next(numbers) for _ in part]
                runs.add(own, part)
                plain.update(zip(own, part, strict=True))
        elif step == "replace":  # as after a checkpoint
            number = chance.choice(list(plain))
            runs[number] = plain[number] = replace(plain[number], returns=9)
        else:
            ended = [list(plain)[place] for place in random_places(chance, len(plain))]
            assert list(runs.take(ended)) == [plain.pop(number) for number in ended]
            assert not any(number in runs for number in ended)

        assert (len(runs), list(runs.items())) == (len(plain), list(plain.items()))

    assert list(runs.take(list(plain))) == list(plain.values())
    assert vars(runs) == vars(Runs())
