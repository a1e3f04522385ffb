"""A unique call never gets another tenant's job, and an action by tag hits only the jobs that it names."""

from contextlib import closing

import psycopg
import pytest

from dibs import Bury, Dibs, Header, Prefix, UsageError, current_job
from dibs.ledger.job_info import JobSelection
from dibs.model.selection import TagFilter
from tests.conformance.asking import drain_until
from tests.support.sql_calls import enqueue
from tests.support.waiting import until

on_sqlite = pytest.mark.parametrize("world", ["sqlite"], indirect=True)


def invoice():
    return current_job().headers["tenant"]


def refuse(user):
    raise Bury("no address")


def of(task, tenant):
    return task.using(headers={"tenant": tenant})


@on_sqlite
def test_the_values_of_a_header_are_compared_as_json(app):
    app.header("tenant", in_unique_key=True)
    task = app.task(name="invoice", unique=True)(invoice)
    tenants = [1, "1", True, None, "None", {"region": "eu", "id": 1}]

    ids = [of(task, tenant).enqueue().id for tenant in tenants]

    assert len(set(ids)) == len(tenants)
    assert of(task, {"id": 1, "region": "eu"}).enqueue().id == ids[-1]


@on_sqlite
def test_a_key_by_hand_keeps_the_header_that_the_task_names(app):
    task = app.task(name="invoice", unique=Header("tenant"))(invoice).using(key="k")

    north, south, again = (of(task, tenant).enqueue().id for tenant in ("north", "south", "north"))

    assert north == again != south


@on_sqlite
def test_a_call_that_another_app_has_prepared_gets_the_headers_of_this_one(app):
    app.header("tenant", in_unique_key=True)
    app.queue("default")
    with closing(Dibs("memory://")) as other:
        task = other.task(name="invoice", unique=True)(invoice)

        north, south, again = app.enqueue_many(of(task, tenant).prepare() for tenant in ("north", "south", "north"))

    assert north.id == again.id != south.id


def test_calls_from_sql_of_two_tenants_stay_apart(postgres_world):
    with closing(Dibs(postgres_world.url)) as app, psycopg.connect(postgres_world.url) as connection:
        app.header("tenant", in_unique_key=True)
        app.task(name="invoice", unique=True)(invoice)
        app.drain()
        jobs = [app.job(enqueue(connection, "invoice", headers={"tenant": tenant})) for tenant in ("north", "south")]
        connection.commit()

        until(lambda: (app.drain(), all(job.status() == "done" for job in jobs))[1])

        assert [job.result(0) for job in jobs] == ["north", "south"]


@pytest.mark.parametrize("world", ["sqlite", "rabbitmq"], indirect=True)
def test_a_prefix_selects_the_private_dead_letters_whose_tag_begins_with_it(app):
    task = app.task(name="mail", tags="user", private=True)(refuse)
    ann, joanna = task.enqueue("ann"), task.enqueue("joanna")
    drain_until(app, "dead", ann, joanna)

    assert [letter.id for letter in app.control.dead(tags={"user": Prefix("an")})] == [ann.id]


@on_sqlite
def test_a_cancel_by_prefix_spares_a_tag_that_only_contains_it(app):
    task = app.task(name="mail", tags="user", private=True)(refuse)
    ann, joanna = task.enqueue("ann"), task.enqueue("joanna")

    assert app.control.cancel(tags={"user": Prefix("an")}) == 1
    assert (ann.status(), joanna.status()) == ("cancelled", "ready")


@on_sqlite
@pytest.mark.parametrize(("is_marked", "guess"), [(True, "ann"), (True, "bob"), (False, "ann"), (False, "bob")])
def test_a_guess_at_the_tag_of_a_private_job_is_refused(app, guess, is_marked):
    """A job from before its task became private has no mark."""
    app.task(name="mail", tags="user", private=is_marked)(refuse).enqueue("ann")
    selection = JobSelection(
        tags=(TagFilter("user", guess),), private_tasks=frozenset({"mail"}), refuses_private=True
    )

    with pytest.raises(UsageError, match="private job of mail may match"):
        app.broker.ledger.unfinished(selection)
