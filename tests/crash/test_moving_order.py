"""`dibs move` keeps the order of an ordered key."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit
from tests.crash.moving import ROUTES, Route
from tests.support.waiting import until


@pytest.mark.parametrize("name", ROUTES)
def test_a_delayed_job_keeps_its_place_across_queues(name, request, tmp_path):
    node = request.getfixturevalue("rabbit_node") if "rabbitmq" in name else None
    server = request.getfixturevalue("postgres_server") if "postgres" in name else None
    with (
        closing(Route(name, node, tmp_path, server)) as route,
        closing(Dibs(route.origin_url, namespace=route.namespace)) as app,
    ):
        books = Limit("books", ordered=True)

        @app.task(name="pay", queue="right", limit=books)
        def pay() -> None: ...

        @app.task(name="book", queue="left", limit=books)
        def book() -> None: ...

        first = pay.using(delay=3600).enqueue()
        later = [book.enqueue(), pay.enqueue()]

        route.mover().run(["left", "right"])

        with closing(route.target.consume(["left", "right"], limit=1)) as consumer:

            def waits_for_the_first():
                assert not consumer.receive(1)
                return all(
                    [each.behind for each in route.target.gate.blockers(job.id)] == [first.id] for job in later
                )

            until(waits_for_the_first)
