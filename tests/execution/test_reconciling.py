"""The keys and tags that a stored job gets from new code, while it waits and when it is delivered."""

import itertools

import pytest
from msgspec.structs import replace

from dibs import Dibs, Header, Limit, RetryIn, Unique
from dibs.app import make_runner
from dibs.brokers.reconciling import Precedence
from dibs.execution.run import Call
from dibs.model.flows import with_membership
from dibs.model.headers import TAGS
from dibs.model.keys import Keys, read_keys, with_keys
from dibs.model.merging import start_debounce
from dibs.operations.schedule_catalog import describe_late, selection_of
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, pack_catalog

API = Limit("api", running=2)
OPTIONS = [
    {},
    {"unique": True},
    {"unique": "key"},
    {"unique": ("shop", Header("tenant"))},
    {"limit": API},
    {"limit": API.by("shop")},
    {"limit": API.by("shop", "key")},
    {"limit": Limit("books", ordered=True).by("shop")},
    {"fair": "shop"},
    {"fair": "key", "unique": "shop", "limit": API.by("key")},
]


def version(**options):
    """Return a task with these options, and the runner of its executor."""
    app = Dibs("memory://")

    @app.task(name="work", **options)
    def work(shop, key: int = 0): ...

    return work, make_runner(app)


def keys_of(message):
    return replace(read_keys(message.headers) or Keys(), is_late=False)


@pytest.mark.parametrize("private", [False, True])
def test_a_job_gets_the_keys_of_a_new_call_once(private):
    versions = [version(private=private, **options) for options in OPTIONS]
    for (old, _), (new, runner) in itertools.permutations(versions, 2):
        job = old.prepare(7, 8).message

        (revised,) = runner.revise_waiting([job])

        assert keys_of(revised) == keys_of(new.prepare(7, 8).message)
        assert private or keys_of(runner.begin(job).message) == keys_of(revised)
        assert replace(revised, headers=job.headers) == job
        assert describe_late(new).fits(keys_of(revised))
        assert private or not describe_late(new).fits(keys_of(job))
        assert runner.revise_waiting([revised]) == []
        assert isinstance(runner.begin(revised), Call)


@pytest.mark.parametrize("private", [False, True])
@pytest.mark.parametrize("unique", [None, "shop"])
def test_the_key_of_a_call_stays(private, unique):
    job = version(unique="key", private=private)[0].using(key=8).prepare(7, 8).message
    _, runner = version(unique=unique, private=private)

    assert runner.revise_waiting([job]) == []
    assert isinstance(runner.begin(job), Call)


@pytest.mark.parametrize("private", [False, True])
def test_a_key_from_a_set_stays_in_the_worker(private):
    task, runner = version(unique="shop", limit=API.by("shop"), fair="shop", private=private)
    job = task.prepare({8, 1, 100}).message

    assert runner.revise_waiting([job]) == []
    assert isinstance(runner.begin(job), Call)


def test_a_delivery_does_not_compute_a_private_key_again():
    task, runner = version(limit=API.by("key"), private=True)
    job = task.prepare(7).message

    assert isinstance(runner.begin(with_keys(job, replace(keys_of(job), by="0"))), Call)


def test_a_worker_looks_for_a_task_that_only_the_workers_of_other_queues_have():
    def member(queue, *tasks):
        catalog = Catalog(tasks={name: TaskEntry(queue="b") for name in tasks}, queues=frozenset(), is_complete=False)
        return Registration(started=1, queues=(queue,), catalog=pack_catalog(catalog))

    workers = [member("a"), member("a", "shared"), member("b", "here", "there", "anywhere")]
    waiting = [("shared", "a"), ("here", "a"), ("there", "b"), ("anywhere", ""), ("nowhere", "")]

    assert Precedence(workers).standing(workers[0], waiting).missing == {"here", "nowhere"}


def test_the_tags_of_a_call_win_over_new_ones():
    old, (_, runner) = version()[0], version(tags=("shop", "key", Header("tenant")))
    job = old.using(tags={"shop": "own", "key": None}, headers={"tenant": "a"}).prepare(7).message

    (revised,) = runner.revise_waiting([job])

    assert revised.tags == {"shop": "own", "tenant": "a"}


@pytest.mark.parametrize("old_tags", [{"shop": "7"}, {"own": "1"}, {"dibs-flow": "a"}])
def test_a_delivered_job_gets_a_new_tag_beside_its_other_ones(old_tags):
    job = replace(version()[0].prepare(7, 8).message, headers={TAGS: old_tags})
    _, runner = version(tags=("shop", "key", Header("tenant")))

    requeued = runner.begin(job)

    assert requeued.message.tags == old_tags | {"shop": "7", "key": "8"}
    assert isinstance(requeued, RetryIn)
    assert isinstance(runner.begin(requeued.message), Call)


def test_a_pending_job_gets_the_tags_of_its_known_arguments_and_no_key():
    old, (_, runner) = version()[0], version(tags=("shop", "key"), limit=API)
    job = with_membership(old.prepare(key=old.prepare(1).output, shop=["a", None]).message, "flow", 1)

    (revised,) = runner.revise_waiting([job])

    assert revised == replace(job, headers=job.headers | {TAGS: {"dibs-flow": "flow", "shop": '["a",null]'}})
    assert runner.revise_waiting([revised]) == []


@pytest.mark.parametrize(("debounce", "attempt", "seconds"), [(None, 1, 0), (10, 1, 10), (99, 1, 60), (None, 2, 60)])
def test_a_shorter_debounce_shortens_the_wait_but_not_a_delay_or_a_retry(debounce, attempt, seconds):
    call = version(unique=Unique(debounce=60))[0].using(delay=3600).prepare(7).message
    _, runner = version(unique=Unique(debounce=debounce))

    (revised,) = runner.revise_waiting([replace(start_debounce(call), attempt=attempt)])

    assert revised.due == call.due + seconds * 1000


def test_a_call_that_skipped_its_debounce_keeps_its_delay():
    call = version(unique=Unique(debounce=60))[0].using(delay=3600, debounce=0).prepare(7).message

    assert version()[1].revise_waiting([start_debounce(call)])[0].due == call.due


def test_a_job_that_does_not_fit_its_task_is_left_to_its_delivery():
    job = version()[0].prepare(7).message
    jobs = [replace(job, id="bad", body=b"{"), replace(job, id="unknown", task="gone"), job]

    assert [each.id for each in version(limit=API)[1].revise_waiting(jobs)] == [job.id]


def test_a_superseded_worker_undoes_no_change():
    for (_, runner), (new, _) in itertools.permutations([version(**options) for options in OPTIONS], 2):
        runner.superseded = {("work", "default"): selection_of(new)}
        job = new.prepare(7).message

        begun = runner.begin(job)

        assert isinstance(begun, Call)
        assert keys_of(begun.message) == keys_of(job)


def test_a_superseded_worker_adds_a_limit_that_both_versions_have():
    new, (_, runner) = version(limit=API)[0], version(limit=API, unique=True)
    runner.superseded = {("work", "default"): selection_of(new)}

    outcome = runner.begin(version()[0].prepare(7).message)

    assert isinstance(outcome, RetryIn)
    assert keys_of(outcome.message) == keys_of(new.prepare(7).message)


def test_an_ambiguous_key_from_0_3_counts_as_that_of_the_call():
    job = version(unique="key")[0].prepare(7).message

    assert version()[1].revise_waiting([with_keys(job, replace(keys_of(job), is_derived=False))]) == []
