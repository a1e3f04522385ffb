"""What an enqueue costs. After the wait for the disk the caches are cold, so each different function counts."""

from collections import Counter
from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from tests.support.tracing import tracing

#: About a quarter more than an enqueue needs, so that there is room to extract a function. The count includes the two
#: that end the tracing, and comprehensions, which are functions in Python 3.11.
FUNCTIONS = {"sqlite": 72, "postgres": 98}
JOBS = 20


def note(number: int, text: str = "") -> None: ...


def usual_functions(url):
    """Return the Python functions that most enqueues pass through."""
    seen, own = Counter(), set()
    with closing(Dibs(url)) as app:
        task = app.task(note)
        task.enqueue(0)
        for number in range(JOBS):
            own.clear()
            with tracing(lambda frame, *_: own.add(frame.f_code)):
                task.enqueue(number)
            seen.update(own)
    return sorted(code.co_qualname for code, count in seen.items() if count > JOBS / 2)


def test_an_enqueue_on_sqlite_passes_through_few_functions(tmp_path):
    functions = usual_functions(f"sqlite:///{tmp_path}/jobs.db")

    assert 0 < len(functions) <= FUNCTIONS["sqlite"], " ".join(functions)


def test_an_enqueue_on_postgres_passes_through_few_functions(postgres_world):
    functions = usual_functions(postgres_world.url)

    assert 0 < len(functions) <= FUNCTIONS["postgres"], " ".join(functions)


@pytest.mark.parametrize("tags", [(), "number"])
@pytest.mark.parametrize(("count", "size", "statements"), [(1, 10, 1), (1, 100_000, 2), (1000, 10, 2)])
def test_postgres_gets_bodies_unencoded_in_one_round_trip(postgres_world, monkeypatch, tags, count, size, statements):
    trips, send = [], PostgresConnection._send
    monkeypatch.setattr("dibs.brokers.postgres.shared_session._TRUST", 3600)
    with closing(Dibs(postgres_world.url)) as app:
        task = app.task(tags=tags)(note)
        task.enqueue(0)
        task.enqueue(0)
        calls = [task.prepare(number, "x" * size) for number in range(count)]
        monkeypatch.setattr(
            PostgresConnection, "_send", lambda own, queued: trips.append(queued) or send(own, queued)
        )

        app.enqueue_many(calls)

    assert list(map(len, trips)) == [statements]
    _, (values, _, _), _ = trips[0][-1]
    assert b"".join(call.message.body for call in calls) in values
