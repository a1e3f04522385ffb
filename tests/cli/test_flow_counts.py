"""Commands, the forecast and the audit count the jobs of flows, in the same way on every broker."""

from contextlib import closing, contextmanager

import pytest

from dibs import Dibs, Unique
from tests.conformance.flowing import Mill
from tests.support.waiting import until

TARGET = "sqlite:///other.db"


@pytest.fixture
def mill(shared_world, shell):
    namespace = getattr(shared_world, "namespace", "")
    lines = [
        "from dibs import Dibs",
        f"app = Dibs(namespace={namespace!r})",
        "app.queue('default')",
        "app.queue('mail')",
    ]
    (shell.directory / "mill.py").write_text("\n".join(lines))
    shell.env |= {"DIBS_URL": shared_world.url, "DIBS_APP": "mill:app"}
    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        app.queue("mail")
        app.queue("idle")
        yield Mill(app)


@contextmanager
def idle_worker(mill, unfinished=0):
    """On RabbitMQ, only a worker knows the flows."""
    with closing(mill.app.broker.consume(["idle"], limit=1)) as consumer:
        consumer.declare_limits({})

        def has_read():
            flows = mill.app.broker.flows.summary()
            return flows.has_reader and not flows.unread and flows.unfinished_jobs == unfinished

        until(has_read)
        yield


def stall(mill):
    """Make two dead letters in two queues, which stall the same two jobs."""
    mill.broken = {1, 2}
    parts = [mill.number.prepare(1).output, mill.number.using(queue="mail").prepare(2).output]
    mill.drain("dead", mill.total.enqueue([mill.total.prepare(parts).output]))
    until(lambda: len(mill.app.control.dead()) == 2)


def chain(mill):
    """Enqueue a ready job and two pending ones, and return the last."""
    job = mill.total.enqueue([mill.total.prepare([mill.number.prepare(3).output]).output])
    mill.has("pending", job)
    return job


def audited(mill):
    until(mill.app.control.audit)
    [record] = mill.app.control.audit()
    return record.count, record.details


@pytest.mark.parametrize(("verb", "clause"), [("drop", "cancels 2 other jobs"), ("replay", "revives 2 other jobs")])
def test_a_change_of_dead_letters_counts_each_other_job_once(mill, shell, verb, clause):
    stall(mill)

    with idle_worker(mill):
        asked, done = shell.dibs("dead", verb, "--all"), shell.ok("dead", verb, "--all", "--yes")

    assert clause in asked.err
    assert done.err == f"dibs: This also {clause} in flows.\n"
    assert audited(mill)[1].endswith(clause)


def test_a_drop_from_python_returns_its_letters_and_records_the_other_jobs(mill):
    stall(mill)

    with idle_worker(mill):
        assert mill.app.control.drop(all=True) == 2

    assert audited(mill) == (2, "cancels 2 other jobs")


def test_a_purge_counts_the_jobs_that_it_cancels(mill, shell):
    chain(mill)

    with idle_worker(mill, 3):
        asked, done = shell.dibs("purge", "default"), shell.ok("purge", "default", "--yes")

    assert "cancels 2 other jobs" in asked.err
    assert (done.out, done.err) == ("purged 1\n", "dibs: This also cancels 2 other jobs in flows.\n")
    assert audited(mill) == (1, "ready, cancels 2 other jobs")


def test_a_cancel_counts_the_inputs_and_says_that_it_waits_for_a_running_one(mill, shell):
    part = mill.number.prepare(1)
    job = mill.total.enqueue([part.output])
    mill.has("pending", job)

    with mill.holding(part):
        done = shell.ok("cancel", job.id)
        until(lambda: job.info().cancel_asked)
        page = shell.ok("job", job.id).out

    assert "stays pending until its running inputs have stopped" in done.out
    assert done.err == "dibs: This also cancels 1 other job in a flow.\n"
    assert "it will not run, and ends when its running inputs have stopped" in page
    assert audited(mill) == (1, "cancels 1 other job")


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_without_a_worker_a_cancel_admits_that_it_cannot_count(mill, shell):
    done = shell.ok("cancel", chain(mill).id)

    assert "could not be counted" in done.err
    assert audited(mill) == (1, "may cancel other jobs")


def test_a_holder_that_has_fanned_out_is_shown_as_such(mill, shell):

    @mill.app.task(name="sync", unique=Unique(covers_children=True))
    def sync():
        return mill.number.using(delay=3600).prepare(1).output

    first = sync.enqueue()
    mill.drain("pending", first)
    second = sync.enqueue()
    mill.has("ready", second)

    with idle_worker(mill, 2):
        until(lambda: mill.app.broker.gate.blockers(second.id))

        assert f"held by {first.id}, which has fanned out" in shell.ok("job", second.id).out
        assert f"{first.id} (fanned out)" in shell.ok("limits").out


def test_pending_jobs_count_as_arrivals_and_have_a_column(mill, shell):
    chain(mill)

    until(lambda: sum(mill.app.broker.ledger.arrivals(0).counts["default"].values()) == 3)
    with idle_worker(mill, 3):
        _, heads, row, *_ = map(str.split, shell.ok("queues").out.splitlines())
    assert row[heads.index("pending")] == "2"


def test_a_move_does_what_its_preview_says_and_succeeds_although_flows_stay(mill, shell):
    stall(mill)
    mill.result(mill.finish.enqueue([mill.number.prepare(1).ended]))  # a letter whose flow is over
    until(lambda: len(mill.letters()) == 2)
    chain(mill)
    mill.number.enqueue(4)
    move = "move", shell.env["DIBS_URL"], TARGET, "-q", "default", "--json"

    [plan], moved = shell.ok(*move, "--dry-run").json(), shell.ok(*move, "--yes").json()

    assert (plan["ready"], plan["delayed"] or 0, plan["dead"], plan["in_flows"]) == (1, 0, 1, 4)
    assert (moved["total"], moved["refused"], moved["has_flows"]) == (2, [], True)
    until(lambda: len(mill.letters()) == 1)
