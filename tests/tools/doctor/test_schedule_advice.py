"""The doctor's commands for schedules that stand still must work with the app as it is after a deployment."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Dibs
from dibs.brokers.contract import Queue
from dibs.schedules import stalls
from dibs.schedules.changes import Restore
from tests.support.stored_schedules import FUTURE, PAST, record, store
from tests.tools.doctor.conftest import on_sqlite
from tests.tools.doctor.looking import found, look

pytestmark = on_sqlite


def leave(operator, left, task="shop.digest"):
    """Store a schedule of the queue "mail", which the operator's app does not declare."""
    definition = replace(left.definition, template=replace(left.definition.template, task=task))
    operator.open().schedules.change([Restore(left.name, replace(left, definition=definition))])


@pytest.mark.parametrize(("due", "finding"), [(FUTURE, "schedule-asleep"), (PAST, "schedule-overdue")])
def test_a_sleeping_schedule_that_the_app_no_longer_declares_is_removed(operator, due, finding):
    leave(operator, record("former", due=due, declared=True, is_asleep=True))

    operator.paste(operator.find(finding), "--yes")

    assert operator.open().schedules.read() == []


def test_an_overdue_schedule_whose_task_has_moved_gets_a_worker_that_starts(operator):
    leave(operator, record("moved", due=PAST), task="work")

    operator.paste(operator.find("schedule-overdue"), "--burst -p 1")

    operator.assert_gone("schedule-overdue")


@pytest.mark.parametrize(
    ("task", "hint"), [("work", "app.queue('mail')"), ("other", "the app that has task 'other'")]
)
def test_an_unserved_queue_that_the_app_lacks_is_explained(operator, task, hint):
    leave(operator, record("left", obstacle=stalls.unserved("mail")), task=task)

    assert hint in operator.find("schedule-failing")


def test_a_schedule_that_skips_in_a_paused_queue_is_fixed_by_resuming_it(operator):
    broker = operator.open()
    broker.pause("mail")
    leave(operator, record("held", skip_error="skipping: Every tick is skipped."))

    assert operator.find("schedule-failing").startswith("dibs resume mail ")


def test_the_doctor_without_an_app_says_that_it_skips_the_schedules_of_namespaces(shared_world):
    with closing(Dibs(shared_world.url, namespace="shop")) as app:
        app.broker.declare([Queue(name="mail")])
        store(app, record("late", due=PAST))

    without_app, with_app = look(shared_world.url), look(shared_world.url, namespace="shop", tasks=[])

    assert ["--app" in line for line in without_app.diagnostics.not_asked] == [True]
    assert (with_app.diagnostics.not_asked, "schedule-overdue" in found(with_app)) == ([], True)
