"""A bulk action takes the jobs that matched when it began, whatever workers do meanwhile, and no later job."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.brokers.sql.admin import admin
from dibs.brokers.tables.ledger.reports import TableLedger
from dibs.model.message import now_ms
from dibs.operations.actions import audit, cancelling
from dibs.operations.actions.cancelling import BulkCancel
from dibs.operations.argument_scan import ArgumentScan
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import JobSearch, count_by_status
from dibs.operations.search import select_jobs
from dibs.outcome import Dead, Done, RetryIn
from tests.dashboard.serving import client_of
from tests.support.dashboard_forms import submit
from tests.support.searching import add_tasks, send
from tests.support.waiting import receive, until


class Mill:
    """An app, and a worker that the test drives job by job."""

    def __init__(self, app):
        self.app = app

    def send(self, count, task="plain", **options):
        return [send(self.app, task, 7, **options) for _ in range(count)]

    def end(self, outcome, status, queue="default"):
        """Run the oldest ready job, and wait until the ledger has its new status."""
        with closing(self.app.broker.consume([queue], limit=1)) as consumer:
            (delivery,) = receive(consumer, 1, limit=1)
            consumer.receive(0)
            consumer.settle([(delivery, outcome(delivery.message))])
        until(lambda: self.status(delivery.message.id) == status)
        return delivery.message.id

    def fail(self):
        return self.end(lambda message: RetryIn(3600, message.after_failure("ValueError: down")), "delayed")

    def bury(self, queue="default"):
        return self.end(lambda _: Dead("failed", "ValueError: down"), "dead", queue)

    def status(self, job_id):
        found = self.app.broker.ledger.find([job_id])
        return found[job_id].status if found else None

    def cancelled(self, ids):
        """RabbitMQ only has the requests."""
        jobs = self.app.broker.ledger.find(ids).values()
        return {job.id for job in jobs if job.status == "cancelled"} | self.app.broker.ledger.awaiting_cancel(jobs)


@pytest.fixture
def mill(shared_world, monkeypatch):
    for name in ("operations.batches._BATCH", "brokers.tables.ledger.bulk_reads.AT_ONCE"):
        monkeypatch.setattr(f"dibs.{name}", 2)
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as app:
        yield Mill(add_tasks(app))


sql_only = pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)


def after_first(monkeypatch, owner, name, event):
    """Call `event` once, after the first call of a function."""
    original = getattr(owner, name)

    def call(*args, **kwargs):
        result = original(*args, **kwargs)
        monkeypatch.setattr(owner, name, original)
        event()
        return result

    monkeypatch.setattr(owner, name, call)


@pytest.mark.parametrize("filters", [{"task": "plain"}, {"status": "ready"}, {"tags": {"customer_id": "7"}}])
def test_a_cancel_takes_the_jobs_that_fail_during_its_search_and_no_later_job(mill, monkeypatch, filters):
    app, later = mill.app, []
    meant = mill.send(5)
    after_first(
        monkeypatch, TableLedger, "unfinished", lambda: (mill.fail(), mill.fail(), later.extend(mill.send(1)))
    )

    found = BulkCancel(app.broker, filters, JobSearch(app.broker, ArgumentNames(app.tasks), filters).read_all)
    found.carry_out()

    assert [job.id for job in found.jobs] == meant[::-1]
    assert mill.cancelled(meant + later) == set(meant)


def test_the_ledger_selects_unfinished_jobs_as_its_list_does(mill, monkeypatch):
    mill.send(2, "tagged"), mill.send(2), mill.send(1, "secret"), mill.send(1, "tagged", delay=3600)
    mill.end(lambda _: Done(), "done")
    group = mill.app.job(mill.fail()).info().error_group
    mill.bury()

    for most_tagged in (0, 100):
        monkeypatch.setattr("dibs.brokers.tables.ledger.unfinished._MOST_TAGGED", most_tagged)
        for filters, count in [
            ({"queue": "default"}, 4),
            ({"queue": "other"}, 0),
            ({"status": "delayed"}, 2),
            ({"tags": {"customer_id": 7}}, 2),
            ({"tags": {"customer_id": 8}}, 0),
            ({"error": group}, 1),
            ({"task": "plain", "since": 3600}, 1),
        ]:
            listed = mill.app.jobs(**{"status": ["ready", "delayed"]} | filters).jobs
            found = BulkCancel(mill.app.broker, filters).jobs
            assert sorted((job.id, job.status) for job in found) == sorted((job.id, job.status) for job in listed)
            assert len(found) == count, filters


@sql_only
def test_a_cancel_of_ready_jobs_stops_no_job_that_has_started_but_takes_one_that_fails_at_once(mill, monkeypatch):
    hanging, failing, waiting = mill.send(3)
    found = BulkCancel(mill.app.broker, {"status": "ready"})

    with closing(mill.app.broker.consume(["default"], limit=2)) as consumer:
        _, held = receive(consumer, 2, limit=2)
        consumer.receive(0)

        def fail():
            consumer.settle([(held, RetryIn(3600, held.message.after_failure("failed")))])
            until(lambda: mill.status(failing) == "delayed")

        monkeypatch.setattr(cancelling, "_PAUSE", 0)
        after_first(monkeypatch, BulkCancel, "_cancel_all", fail)

        assert found.carry_out() == {"cancelled": 2, "over": 1}
        assert mill.cancelled([hanging, failing, waiting]) == {failing, waiting}
        assert mill.app.job(hanging).info().cancel_asked is None


def test_a_cancel_by_argument_reads_all_unfinished_jobs_and_no_finished_one(mill, monkeypatch):
    monkeypatch.setattr("dibs.operations.argument_scan.MOST_SEARCHED", 2)
    meant = mill.send(3, delay=3600)
    mill.send(2)
    mill.end(lambda _: Done(), "done"), mill.bury()
    search = JobSearch(mill.app.broker, ArgumentNames(mill.app.tasks), {"tags": {"customer_id": "7"}})

    jobs, gap = search.read_all(frozenset({"ready", "delayed"}))

    assert ([job.id for job in jobs], gap) == (meant[::-1], "")
    assert "the newest 3 jobs, which is the whole selection" in search.note


@sql_only
def test_a_count_by_argument_has_the_jobs_that_fail_during_it(mill, monkeypatch):
    mill.send(5)
    after_first(monkeypatch, ArgumentScan, "_matches", mill.fail)
    selection = select_jobs({"tags": {"customer_id": "7"}})

    assert count_by_status(mill.app.broker.ledger, ArgumentNames(mill.app.tasks), selection).numbers.total() == 5


def test_a_cancel_that_could_not_check_a_job_takes_the_others_and_fails(mill):
    (small,) = mill.send(1)
    large = send(mill.app, "plain", 7, "x" * 20_000)

    with client_of(mill.app) as client:
        question = submit(client, client.get("/jobs?tags=customer_id=7"), do="cancel-all matching")
        answer = submit(client, question, sure=1)

    assert "Other jobs may match too" in question.text
    assert answer.status_code == 400
    assert "1 job was changed, but other jobs may match too, and could not be checked" in answer.text
    assert mill.cancelled([small, large]) == {small}


@sql_only
def test_a_retry_takes_no_job_that_fails_later(mill, monkeypatch):
    mill.send(4)
    meant = [mill.fail() for _ in range(3)]
    after_first(monkeypatch, TableLedger, "unfinished", mill.fail)

    assert mill.app.control.retry(all=True) == 3
    assert {job.id for job in mill.app.jobs(status="ready").jobs} == set(meant)


@sql_only
def test_a_purge_of_all_takes_the_jobs_that_fail_meanwhile_and_no_later_job(mill, monkeypatch):
    later = []
    mill.send(5)
    monkeypatch.setattr(admin, "BATCH", 2)

    def work():
        began = now_ms()
        until(lambda: now_ms() > began)
        mill.fail()
        later.extend(mill.send(1) + mill.send(1, delay=3600))

    after_first(monkeypatch, admin, "write_batch", work)

    assert mill.app.broker.purge("default", state="all") == 5
    assert sorted(job.id for job in mill.app.jobs().jobs) == sorted(later)


@pytest.mark.parametrize("verb", ["replay", "drop"])
def test_dead_letters_of_jobs_that_were_enqueued_after_the_start_stay(mill, monkeypatch, verb):
    app, later = mill.app, []
    app.queue("other")
    for queue in ("default", "other"):
        app.get_task("plain").using(queue=queue).enqueue(7)
        mill.bury(queue)

    def work():
        began = now_ms()
        until(lambda: now_ms() > began)
        app.get_task("plain").using(queue="other").enqueue(8)
        later.append(mill.bury("other"))

    after_first(monkeypatch, audit, "counted", work)

    assert getattr(app.control, verb)(all=True) == 2
    assert [letter.id for letter in app.control.dead()] == later


@pytest.mark.parametrize("shared_world", ["sqlite", "rabbitmq"], indirect=True)
def test_a_replay_takes_the_letters_from_before_the_clock_was_set_back(mill, monkeypatch):
    mill.send(1)
    mill.bury()
    for module in ("control", "model.selection", "brokers.sql.admin.dead_letters", "brokers.sql.engine"):
        monkeypatch.setattr(f"dibs.{module}.now_ms", lambda: 1000)

    assert mill.app.control.replay(all=True) == 1


@sql_only
@pytest.mark.parametrize("do", ["purge default", "retry"])
def test_a_purge_and_a_retry_spare_the_jobs_from_after_their_question(mill, do):
    mill.send(1), mill.fail()

    with client_of(mill.app) as client:
        question = submit(client, client.get("/queues"), do=do)
        later = mill.send(1)
        mill.fail()
        submit(client, question, sure=1)

    assert [job.id for job in mill.app.jobs(status="delayed").jobs] == later


@sql_only
def test_the_jobs_of_unknown_tasks_fail_only_a_cancel_by_a_name_that_is_not_a_tag(mill):
    def gap():
        search = JobSearch(mill.app.broker, ArgumentNames({}), {"tags": {"customer_id": "7"}})
        return search.read_all(frozenset({"ready"})).gap

    mill.send(1)
    assert "only their app knows" in gap()

    mill.send(1, "tagged")
    assert gap() == ""


def test_a_confirmation_takes_the_counted_jobs_although_states_change_before_the_click(mill):
    first, second, third = mill.send(3)
    mill.fail()

    with client_of(mill.app) as client:
        of_delayed = submit(client, client.get("/jobs?status=delayed"), do="cancel-all matching")
        of_ready = submit(client, client.get("/jobs?status=ready"), do="cancel-all matching")
        mill.fail()
        later = mill.send(1)

        assert "Cancel requested for 1." in submit(client, of_delayed, sure=1).text
        assert mill.cancelled([first, second, third]) == {first}
        assert "Cancel requested for 2." in submit(client, of_ready, sure=1).text
    assert mill.cancelled([first, second, third, *later]) == {first, second, third}


@sql_only
def test_a_confirmation_takes_a_pending_job_that_has_stalled_before_the_click(mill):
    task = mill.app.get_task("plain")
    last = task.enqueue(task.prepare(7).output)

    with client_of(mill.app) as client:
        question = submit(client, client.get("/jobs?status=pending"), do="cancel-all matching")
        mill.bury()
        submit(client, question, sure=1)

    assert last.status() == "cancelled"


@sql_only
def test_a_confirmation_takes_the_counted_letters_although_one_is_stored_late(mill):
    _, late = mill.send(2)
    mill.bury()

    with client_of(mill.app) as client:
        question = submit(client, client.get("/dead"), do="drop-all")
        mill.bury()

        assert "1 dropped" in submit(client, question, sure=1, asked=now_ms() + 1).text
    assert [letter.id for letter in mill.app.control.dead()] == [late]


@pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)
def test_an_answer_for_more_jobs_than_a_form_carries_finds_them_again(mill, monkeypatch):
    monkeypatch.setattr("dibs.dashboard.confirmed.MOST_CARRIED", 1)
    meant = mill.send(4)
    mill.fail(), mill.fail()

    with client_of(mill.app) as client:
        of_state = submit(client, client.get("/jobs?status=delayed"), do="cancel-all matching")
        of_task = submit(client, client.get("/jobs?task=plain"), do="cancel-all matching")
        mill.fail()
        later = mill.send(1)

        assert "pause the task first" in submit(client, of_state, sure=1).text
        assert "is damaged" in submit(client, of_task, sure=1, found="AAAA").text
        assert "Cancel requested for 4." in submit(client, of_task, sure=1).text
    assert mill.cancelled(meant + later) == set(meant)
