"""The waitlist against a search of all its entries."""

import random
from collections import Counter

import pytest

from dibs.brokers.rabbitmq.gate.leader import waitlist
from dibs.brokers.rabbitmq.gate.leader.wait_queues import LANE, WaitEntry
from dibs.brokers.rabbitmq.gate.leader.waitlist import Limits, Waitlist
from dibs.model.keys import Keys


def always_open(_keys, _terms, now):
    return now


def make_entry(choice, now):
    unique = choice(["", "", "a", "b", "c"])
    queues = choice([(), ("x", "y")]) if unique else ()
    return WaitEntry(
        token=str(choice(range(60))),
        queue=choice("xy"),
        keys=Keys(unique=unique, limit=choice(["", "api"]) if unique else "api", by=choice("12"), queues=queues),
        priority=choice([0, 4, 9]),
        place=now,
        due=choice([None, now + 30]),
        expires=choice([None, None, None, now + 100]),
    )


def search(entries, held, numbers, now):
    if expired := [each for each in entries if each.is_expired(now)]:
        return min(expired, key=lambda each: each.expires)
    used = Counter(key for keys in held for key in keys.capacities({}))
    free = [each for each in entries if all(used[key] < most for key, most in each.keys.capacities(numbers).items())]
    due = [each for each in free if (each.due or 0) <= now]
    return min(due, key=lambda each: (-each.priority, each.place), default=None)


@pytest.mark.parametrize("seed", range(3))
def test_it_offers_the_best_entry_that_may_start(seed, monkeypatch):
    monkeypatch.setattr(waitlist, "_SLACK", 10)
    choice, line, entries, held, numbers = random.Random(seed).choice, Waitlist(always_open), {}, [], {}

    for now in range(5000):
        match choice(["add", "start", "free"] * 4 + ["remove", "set", "both"]):
            case "add":
                entry = make_entry(choice, now)
                entries[entry.token] = entry
                line.add(entry)
            case "free" if held:
                line.free(held.pop(choice(range(len(held)))))
            case "remove" if entries:
                line.remove(entries.pop(choice(list(entries))).token)
            case "set":
                line.set_limits(Limits(numbers := {"api": choice([1, 2, 4])}, {}, {}))
            case "both":
                if (best := line.peek_any("xy", now)) is None or not best.is_expired(now):
                    assert best == search([e for e in entries.values() if not e.is_expired(now)], held, numbers, now)
            case _:
                queue = choice("xy")
                waiting = [each for each in entries.values() if queue in (each.queue, *each.keys.queues)]
                best = search(waiting, held, numbers, now)
                assert line.peek(queue, now) == best
                if best:
                    held.append(best.keys)
                    line.hold(best.keys)
                    line.remove(entries.pop(best.token).token)


def add_fair(line, tenants, *, first=0, queue="x", **keys):
    for place, tenant in enumerate(tenants, first):
        fair = "" if tenant == "-" else tenant
        line.add(
            WaitEntry(token=f"{tenant}{place}", queue=queue, keys=Keys(fair=fair, **keys), priority=4, place=place)
        )


def start(line, count, lanes=("x",)):
    """Run entries one by one, and return their tenants."""
    tenants = ""
    for _ in range(count):
        entry = line.peek_any(lanes, 0)
        line.rotation.start(entry, entry.queue)
        line.remove(entry.token)
        tenants += entry.token[0]
    return tenants


@pytest.mark.parametrize("other", [f"x{LANE}flows", "y"], ids=["lane", "queue"])
def test_an_expired_job_neither_hides_nor_delays_a_better_one(other):
    line = Waitlist(always_open)
    line.add(WaitEntry(token="stale", queue=other, keys=Keys(), priority=9, place=0, expires=-1))
    line.add(WaitEntry(token="urgent", queue=other, keys=Keys(), priority=9, place=1))
    line.add(WaitEntry(token="normal", queue="x", keys=Keys(), priority=4, place=2))
    line.add(WaitEntry(token="expired", queue=other, keys=Keys(), priority=0, place=3, expires=-2))

    assert start(line, 4, ("x", other)) == "unes"


def test_blocked_and_cancelled_jobs_neither_cost_nor_save_turns():
    line = Waitlist(always_open)
    line.hold(Keys(limit="api"))
    add_fair(line, "a" * 20 + "-" * 20, limit="api")
    add_fair(line, "b" * 20, first=40)
    assert start(line, 10) == "b" * 10

    for place in range(20, 40):
        line.remove(f"-{place}")
    add_fair(line, "--", first=60)
    line.free(Keys(limit="api"))

    assert start(line, 8) == "a-" + "ab-" + "aba"  # one overdue turn each, then full rounds


def test_the_lanes_of_a_queue_share_the_turns_and_age_decides_between_queues():
    line = Waitlist(always_open)
    add_fair(line, "cc", queue="y")
    add_fair(line, "aaa", first=2)
    add_fair(line, "bb", first=5, queue=f"x{LANE}flows")

    assert start(line, 7, ["x", f"x{LANE}flows", "y"]) == "ccababa"


def test_tenants_without_jobs_are_forgotten(monkeypatch):
    monkeypatch.setattr(waitlist, "_SLACK", 10)
    line = Waitlist(always_open)

    for number in range(200):
        add_fair(line, [f"{number:x}"])
        start(line, 1)

    assert len(line.rotation._turns) <= 11
