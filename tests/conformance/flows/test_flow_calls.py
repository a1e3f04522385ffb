"""What the calls of a flow get from their caller, their parent and their inputs, on every broker."""

import pytest

from dibs import Limit, Unique, current_job
from tests.conformance.flowing import Mill
from tests.support.waiting import until


@pytest.fixture
def mill(app):
    return Mill(app)


def test_enqueue_many_keeps_the_order_of_a_key_across_flows_and_plain_jobs(app, mill):
    booked = []
    book = app.task(name="book", limit=Limit("account", ordered=True))(lambda entry: booked.append(entry) or entry)
    calls = [book.prepare(entry) for entry in range(6)]
    first, second = mill.total.prepare([calls[4].output, calls[0].output]), mill.total.prepare([calls[2].output])

    mill.drain("done", *app.enqueue_many([first, calls[0], calls[1], second, *calls[3:]]))

    assert booked == [0, 1, 2, 3, 4, 5]


def test_children_inherit_the_priority_and_the_headers_at_any_depth(app, mill):
    leaf = app.task(name="leaf")(lambda: [current_job().priority, current_job().headers, list(current_job().tags)])
    middle = mill.returning(leaf.prepare().output, name="middle")
    root = mill.returning(middle.prepare().output, unique=Unique(covers_children=True))

    app.header("tenant", in_unique_key=False)
    job = root.using(priority=9, headers={"tenant": "acme"}, tags={"order": 7}).enqueue()

    assert mill.result(job) == [9, {"tenant": "acme"}, ["dibs-flow"]]


def test_tags_from_outputs_find_the_job_unless_it_is_private(app, mill):
    seen = []

    def invoice(order):
        seen.append(current_job().tags["order"])

    options = {"tags": "order", "expires": 3600}
    hidden = app.task(name="hidden", private=True, unique="order", **options)(invoice)
    shown = app.task(name="shown", **options)(invoice)
    first = hidden.prepare(mill.number.prepare(4711).output)

    job = shown.using(after=first).enqueue(mill.number.prepare(4711).output)
    mill.drain("done", job)

    until(lambda: [each.id for each in app.jobs(tags={"order": 4711}).jobs] == [job.id])
    assert (seen, "order" in mill.has("done", first).tags) == (["4711"] * 2, False)


def test_a_key_from_an_output_is_the_key_of_the_plain_value(app, mill):
    task = mill.returning(limit=Limit("orders", ordered=True).by("key"))
    holder = task.using(delay=3600).enqueue(key=7)

    same = task.enqueue(key=mill.number.prepare(7).output)
    mill.drain("ready", same)
    mill.drain("done", task.enqueue(key=mill.number.prepare(8).output))

    mill.has("ready", same)
    assert not any(limit.late_tasks for limit in app.broker.gate.report().limits)
    holder.cancel()
    mill.drain("done", same)
