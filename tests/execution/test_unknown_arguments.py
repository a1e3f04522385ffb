"""A job with an argument that the worker's code lacks waits for a newer worker."""

import functools
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Dead, Dibs, Message, RetryIn
from dibs.app import make_runner
from dibs.execution.unknown_arguments import UnknownArguments
from dibs.model.keys import KEYS, Keys, read_keys, to_header
from dibs.model.message import new_id, now_ms

STARTED = 1_700_000_000_500
LIMIT = 100


def decorated(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@pytest.fixture
def runner():
    with closing(Dibs("memory://", unknown_task_limit=LIMIT)) as app:

        @app.task(name="welcome")
        def welcome(address: str): ...

        app.task(name="decorated")(decorated(welcome.function))
        made = make_runner(app)
        made.worker_started = STARTED
        yield made


def call(body=b'{"args":["a"],"kwargs":{"language":"de"},"names":["address"]}', **fields):
    return Message(**{"id": "1", "queue": "default", "task": "welcome", "enqueued": STARTED + 1} | fields, body=body)


@pytest.mark.parametrize(
    "job",
    [
        call(),
        call(b'{"args":["a","de"],"kwargs":{},"names":["address","language"]}'),
        call(b'{"args":["a"],"kwargs":{},"names":["recipient"]}'),
        call(b'{"args":[],"kwargs":{"address":"a","language":"de"},"names":[]}'),
        call(
            b'{"args":["a","de"],"kwargs":{},"names":["address","language"]}',
            task="decorated",
            headers={"dibs-keywords": ["language"]},
        ),
        call(id=new_id(STARTED + 1), enqueued=STARTED - 500),  # RabbitMQ keeps only the second
    ],
)
def test_the_job_is_requeued_without_an_attempt(runner, job):
    outcome = runner.begin(job)

    assert (outcome.delay, outcome.run, outcome.message.attempt) == (1, None, 1)
    assert outcome.message.unknown_since is not None


@pytest.mark.parametrize(
    "job",
    [
        call(enqueued=STARTED - 1),
        call(enqueued=None),
        call(unknown_since=now_ms() - LIMIT * 1000),
        call(b'{"args":["a"],"kwargs":{"language":"de"}}', properties={"type": "welcome"}),
        call(b'{"args":[],"kwargs":{"address": "a", "language": "de"}}'),
    ],
    ids=["older", "undated", "waited", "amqp", "sql"],
)
def test_the_dead_letter_says_that_the_worker_may_be_older(runner, job):
    outcome = runner.begin(job)

    assert outcome.reason == "bad-arguments"
    assert "'language'" in outcome.error
    assert "older than the job's caller" in outcome.error


@pytest.mark.parametrize("body", [b'{"args":[7],"kwargs":{}}', b'{"args":[],"kwargs":{}}'])
def test_a_wrong_or_missing_argument_is_dead_at_once(runner, body):
    outcome = runner.begin(call(body))

    assert (outcome.reason, "older" in outcome.error) == ("bad-arguments", False)


@pytest.mark.parametrize(
    ("keys", "since", "is_kept"),
    [
        ({}, None, False),
        ({}, now_ms() + 10**9, True),
        ({"unique_label": "key=7"}, None, True),
        ({"debounce": 5, "max_wait": 50}, None, True),
        ({"is_member": True}, None, True),
    ],
    ids=["derived", "added again", "own", "debounced", "member"],
)
def test_the_job_gives_up_only_a_key_that_would_merge_valid_calls_and_comes_back(runner, keys, since, is_kept):
    header = to_header(Keys(**{"unique": "a" * 32, "by": "b" * 32, "unique_label": "address=7", "limit": "l"} | keys))

    again = read_keys(runner.begin(call(headers={KEYS: header}, unknown_since=since)).message.headers)

    assert (bool(again.unique), again.limit) == (is_kept, "l")


def test_the_job_of_a_schedule_dies_before_the_next_tick(runner):
    tick = call(headers={"dibs-tick-distance": 60_000})

    assert isinstance(runner.begin(tick), RetryIn)
    assert runner.begin(replace(tick, unknown_since=now_ms() - 30_000)).reason == "bad-arguments"


def test_a_drain_passes_nothing_on():
    with closing(Dibs("memory://")) as app:

        @app.task(name="welcome")
        def welcome(address: str):
            app.broker.send([call(enqueued=now_ms())])

        welcome.enqueue("a")

        assert app.drain()[-1].reason == "bad-arguments"


def test_ordered_jobs_do_not_wait_again_behind_one_that_has_waited_in_vain():
    arguments, ordered = UnknownArguments(LIMIT), {KEYS: to_header(Keys(limit="l", is_ordered=True))}

    def is_buried(**fields):
        job = call(**{"enqueued": 1000, "headers": ordered} | fields)
        return isinstance(arguments.judge(job, RetryIn(1, replace(job, unknown_since=500_000)), 500_000), Dead)

    arguments.judge(call(unknown_since=1000), Dead("bad-arguments", ""), 100_999)
    assert not is_buried()

    arguments.judge(call(unknown_since=1000), Dead("bad-arguments", ""), 101_000)

    assert is_buried()
    assert not is_buried(enqueued=101_001)
    assert not is_buried(headers={})
    assert not is_buried(task="other")
