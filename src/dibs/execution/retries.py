"""Decides whether a job that has failed is retried, and after which delay, or is buried as a dead letter.

The decision is an outcome, `RetryIn` or `Dead`. `Policy.judge` applies the task's options, such as `retries`.
A broker only stores the outcome: see `brokers/sql/retries_and_ends.py` and
`brokers/rabbitmq/queues/consumer/retry_publisher.py`. `worker/supervisor/crashes.py` decides after a crash.
"""

from collections.abc import Callable

from dibs.execution.error_text import describe
from dibs.model.checkpoints import after_snooze
from dibs.model.headers import SNOOZE_REASON
from dibs.model.keys import read_keys
from dibs.model.message import Message, without_headers
from dibs.model.options import Policy, find_pause, find_snooze
from dibs.outcome import Dead, JobTimeout, Reason, Retry, RetryIn, Run

_NO_LIMIT = "pause_limit=True paused nothing, because the job has no limit. %s job=%s task=%s"
_NO_RETRIES = "Retry did not retry the job, because it has retries=0. %s job=%s task=%s"


def judge_failure(
    error: BaseException, message: Message, policy: Policy, run: Run, warn: Callable[[str, str, Run], Run]
) -> RetryIn | Dead:
    """Decide between a snooze, a retry and a dead letter after an exception. `warn` adds to the run's log."""
    pause = find_pause(error)
    if pause is not None and not ((keys := read_keys(message.headers)) and keys.limit):
        pause, run = None, warn(_NO_LIMIT, "Give the task a limit=.", run)
    if (snooze := find_snooze(error)) is not None:
        again = after_snooze(message, str(snooze))
        return RetryIn(_delay_of(snooze, message, policy), again, run, pause is not None, is_snooze=True)
    verdict, text = policy.judge(error, message.attempt), describe(error)
    if isinstance(error, Retry) and not policy.retries and pause is None:  # Django's default
        run = warn(_NO_RETRIES, "Set retries= on the task.", run)
    if not isinstance(verdict, Retry):
        return Dead(verdict, text, run=run, pause=0 if pause is None else _delay_of(pause, message, policy))
    again = without_headers(message, SNOOZE_REASON).after_failure(text)
    return RetryIn(_delay_of(pause or verdict, message, policy), again, run, pause is not None)


def judge_timeout(message: Message, policy: Policy) -> tuple[float | None, Reason]:
    """Return the delay of the retry after a run exceeds its time limit, or None and the dead letter's reason."""
    verdict = policy.judge(JobTimeout(), message.attempt)
    return (_delay_of(verdict, message, policy), "failed") if isinstance(verdict, Retry) else (None, verdict)


def _delay_of(retry: Retry, message: Message, policy: Policy) -> float:
    return policy.backoff.delay_after(message.attempt) if retry.delay is None else retry.delay
