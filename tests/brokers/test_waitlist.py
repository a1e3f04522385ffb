"""The waitlist against a search of all its tickets."""

import random
from collections import Counter

import pytest

from dibs.brokers import waitlist
from dibs.brokers.lines import Ticket
from dibs.brokers.waitlist import Limits, Waitlist
from dibs.model.keys import Keys


def always_open(_keys, _terms, now):
    return now


def make_ticket(choice, now):
    unique = choice(["", "", "a", "b", "c"])
    queues = choice([(), ("x", "y")]) if unique else ()
    return Ticket(
        token=str(choice(range(60))),
        queue=choice("xy"),
        keys=Keys(unique=unique, limit=choice(["", "api"]) if unique else "api", by=choice("12"), queues=queues),
        priority=choice([0, 4, 9]),
        place=now,
        due=choice([None, now + 30]),
        expires=choice([None, None, None, now + 100]),
    )


def search(tickets, held, numbers, now):
    if expired := [each for each in tickets if each.is_expired(now)]:
        return min(expired, key=lambda each: each.expires)
    used = Counter(key for keys in held for key in keys.capacities({}))
    free = [each for each in tickets if all(used[key] < most for key, most in each.keys.capacities(numbers).items())]
    due = [each for each in free if (each.due or 0) <= now]
    return min(due, key=lambda each: (-each.priority, each.place), default=None)


@pytest.mark.parametrize("seed", range(3))
def test_it_offers_the_best_ticket_that_may_start(seed, monkeypatch):
    monkeypatch.setattr(waitlist, "_SLACK", 10)
    choice, line, tickets, held, numbers = random.Random(seed).choice, Waitlist(always_open), {}, [], {}

    for now in range(5000):
        match choice(["add", "start", "free"] * 4 + ["remove", "set"]):
            case "add":
                ticket = make_ticket(choice, now)
                tickets[ticket.token] = ticket
                line.add(ticket)
            case "free" if held:
                line.free(held.pop(choice(range(len(held)))))
            case "remove" if tickets:
                line.remove(tickets.pop(choice(list(tickets))).token)
            case "set":
                line.set_limits(Limits(numbers := {"api": choice([1, 2, 4])}, {}, {}))
            case _:
                queue = choice("xy")
                waiting = [each for each in tickets.values() if queue in (each.queue, *each.keys.queues)]
                best = search(waiting, held, numbers, now)
                assert line.peek(queue, now) == best
                if best:
                    held.append(best.keys)
                    line.hold(best.keys)
                    line.remove(tickets.pop(best.token).token)
