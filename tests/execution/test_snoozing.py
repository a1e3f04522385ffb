"""A snooze requeues a job without an attempt or an error."""

import datetime as dt
import pickle
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import BadOption, Checkpoint, Dibs, Limit, Retry, Snooze, current_job
from dibs.execution.outcome_log import describe_failure
from dibs.model.checkpoints import with_checkpoint
from dibs.model.headers import SNOOZE_REASON
from tests.support.running import job_of, run


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as made:
        yield made


def raising(error):
    def wait() -> None:
        raise error

    return wait


def test_a_job_without_retries_snoozes_any_number_of_times_and_keeps_its_state(app):
    def wait(*, render: Checkpoint[str] = Checkpoint("")) -> list:
        render.save(render.value or f"started at {current_job().snoozes}")
        if current_job().snoozes < 50:
            raise Snooze(0)
        return [render.value, current_job().attempt, current_job().last_error]

    outcome = run(app, message := job_of(app, wait, retries=0))
    while getattr(outcome, "is_snooze", False):
        assert describe_failure(message, outcome) is None
        outcome = run(app, message := outcome.message)

    assert outcome.result == b'["started at 0",1,null]'


def test_snoozes_change_neither_the_backoff_nor_the_last_error(app):
    message = replace(job_of(app, raising(Snooze(dt.timedelta(minutes=1)))), attempt=2, error="earlier")

    snoozed = run(app, message)

    assert (snoozed.delay, snoozed.message.attempt, snoozed.message.error) == (60, 2, "earlier")


@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ([Snooze(5), BaseExceptionGroup("", [Snooze(9)])], (True, 9, 1)),
        ([Snooze(5), ValueError()], (False, 5, 2)),
        ([Retry(delay=3), Snooze(5)], (False, 3, 2)),
    ],
)
def test_a_group_is_a_snooze_only_if_every_part_is_one(app, parts, expected):
    outcome = run(app, job_of(app, raising(BaseExceptionGroup("", parts))))

    assert (outcome.is_snooze, outcome.delay, outcome.message.attempt) == expected


def test_a_snooze_can_pause_the_limit(app):
    outcome = run(app, job_of(app, raising(Snooze(30, pause_limit=True)), limit=Limit("api", running=1), retries=0))

    assert (outcome.is_snooze, outcome.pauses_limit) == (True, True)


@pytest.mark.parametrize(("is_private", "kept"), [(False, "x" * 299 + "?"), (True, "")])
def test_the_reason_is_shortened_and_not_kept_for_a_private_job(app, is_private, kept):
    outcome = run(app, job_of(app, raising(Snooze(1, "x" * 299 + "\ud800" * 9)), private=is_private))

    assert outcome.message.headers[SNOOZE_REASON] == kept


def test_expiry_ends_the_wait_whatever_failed_before(app):
    snoozed = run(app, replace(job_of(app, raising(Snooze(1))), attempt=2, error="earlier")).message

    dead = run(app, replace(snoozed, expires=1))

    assert dead.reason == "expired"
    assert "snooze 1" in dead.error


def test_a_failure_after_a_snooze_keeps_its_reason_at_the_expiry(app):
    snoozed = run(app, job_of(app, raising(Snooze(1)))).message
    job_of(app, raising(ValueError()))

    assert run(app, replace(run(app, snoozed).message, expires=1)).reason == "failed"


@pytest.mark.parametrize("delay", [float("nan"), None, "60", dt.timedelta(days=401)])
def test_an_invalid_delay_is_refused(delay):
    with pytest.raises(BadOption, match=r"Snooze\(delay"):
        Snooze(delay)


@pytest.mark.parametrize("delay", [-0.3, dt.timedelta(days=-1000)])
def test_a_snooze_into_the_past_is_a_snooze_of_0(app, delay):
    outcome = run(app, job_of(app, raising(Snooze(delay))))

    assert (outcome.delay, outcome.is_snooze) == (0, True)


def test_a_half_done_job_that_expires_is_not_said_to_have_never_started(app):
    half_done = with_checkpoint(job_of(app, raising(ValueError())), '{"values":{"last":7},"count":7}')

    dead = run(app, replace(half_done, expires=1))

    assert (dead.reason, "continue from its checkpoint" in dead.error) == ("expired", True)


def test_a_snooze_survives_a_process_pool():
    copied = pickle.loads(pickle.dumps(Snooze(5, "busy", pause_limit=True)))

    assert (type(copied), copied.delay, str(copied), copied._pauses_limit) == (Snooze, 5, "busy", True)
