"""Tells a caller that waits for a result when a pause or a missing worker holds up its job, or an input of it.

The broker is asked in a thread, so a silent broker cannot hold up a timeout. Callers share one answer per queue.
"""

import math
import threading
import time
import weakref
from collections.abc import Callable, Collection
from contextlib import suppress

from dibs.brokers.contract import Broker
from dibs.errors import DibsError
from dibs.system.forks import PerProcess
from dibs.text import notices

#: Seconds that callers wait for an answer, counted from when the question was asked.
TIMEOUT = 1.0
#: An answer is reused for this many seconds, or for ten times as long as it took: counting a backlog is slow.
_REUSE = 1.0
#: Seconds before the same warning is logged again.
_QUIET = 60.0


class _Question:
    """One question to the broker. The answer stays empty if the broker cannot be asked."""

    def __init__(self) -> None:
        self.answer = ""
        self.is_answered = threading.Event()
        self.asked = time.monotonic()
        self.expires = math.inf

    def run(self, ask: Callable[[], str]) -> None:
        try:
            with suppress(DibsError):  # the wait for the result reports a broken broker
                self.answer = ask()
        finally:
            now = time.monotonic()
            self.expires = now + max(_REUSE, 10 * (now - self.asked))
            self.is_answered.set()


class _Inquiry:
    """The recent questions and warnings of one process about one broker."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._questions: dict[tuple[str, str], _Question] = {}
        self._logged: dict[str, float] = {}

    def ask(self, key: tuple[str, str], ask: Callable[[], str], deadline: float) -> str:
        now = time.monotonic()
        with self._lock:
            question = self._questions.get(key)
            if question is None or question.expires <= now:
                question = _Question()
                try:
                    threading.Thread(target=question.run, args=(ask,), name="dibs-unserved", daemon=True).start()
                except RuntimeError:  # the interpreter is shutting down, or has no thread left
                    return ""
                self._questions = {other: kept for other, kept in self._questions.items() if kept.expires > now}
                self._questions[key] = question
        question.is_answered.wait(min(deadline, question.asked + TIMEOUT) - now)
        return question.answer

    def log(self, text: str) -> None:
        now = time.monotonic()
        with self._lock:
            if now < self._logged.get(text, -math.inf) + _QUIET:
                return
            self._logged[text] = now
        notices.log(f"Still waiting for a result. {text}")


_INQUIRIES = PerProcess(weakref.WeakKeyDictionary[Broker, _Inquiry])


def explain(broker: Broker, job_id: str, queue: str) -> str:
    """Say why no worker takes this job; "" if a worker will, or if that is unknown. An empty `queue` is looked up."""
    inquiry = _INQUIRIES.get().setdefault(broker, _Inquiry())
    deadline = time.monotonic() + TIMEOUT
    queue = queue or inquiry.ask(("job", job_id), lambda: _find_queue(broker, job_id), deadline)
    if not queue:
        return ""
    own = inquiry.ask(("queues", queue), lambda: _examine(broker, [queue]), deadline)
    if not own and inquiry.ask(("pauses", ""), lambda: "some" if broker.paused_tasks() else "", deadline):
        own = inquiry.ask(("pause", job_id), lambda: _find_pause(broker, job_id), deadline)
    if own:
        deadline -= TIMEOUT / 2  # an async caller gives up at `TIMEOUT`, and would lose this answer
    if not inquiry.ask(("flows", ""), lambda: "some" if broker.flows.summary().pending_jobs else "", deadline):
        return own
    if own and not inquiry.ask(("fan-out", job_id), lambda: "yes" * _has_fanned_out(broker, job_id), deadline):
        return own
    answer = inquiry.ask(("inputs", job_id), lambda: _examine_inputs(broker, inquiry, job_id), deadline)
    return answer and f"The job waits for another job of its flow. {answer}"


def report(broker: Broker, job_id: str, queue: str) -> bool:
    """Log what `explain` says, and return whether there was something to say."""
    if text := explain(broker, job_id, queue):
        _INQUIRIES.get()[broker].log(text)
    return bool(text)


def _find_queue(broker: Broker, job_id: str) -> str:
    found = broker.ledger.job(job_id, depth="summary")
    return "" if found is None else found.queue


def _find_pause(broker: Broker, job_id: str) -> str:
    found = broker.ledger.job(job_id)
    return "" if found is None or found.status == "running" else _name_paused(broker, [found.task])


def _name_paused(broker: Broker, tasks: Collection[str | None]) -> str:
    paused = [pause.task for pause in broker.paused_tasks() if pause.task in tasks]
    return f"Task {paused[0]!r} in {broker.location} is paused." if paused else ""


def _has_fanned_out(broker: Broker, job_id: str) -> bool:
    """Tell whether a job only waits for its children, so that its own queue and task do not matter."""
    found = broker.ledger.job(job_id) if broker.flows.awaited(job_id) else None
    return found is not None and any(run.outcome == "fan-out" for run in found.runs)


def _examine_inputs(broker: Broker, inquiry: _Inquiry, job_id: str) -> str:
    """Say why no worker takes one of the jobs that a pending job waits for, directly or not."""
    awaited = broker.flows.awaited(job_id)
    if not awaited:
        return ""
    queues = sorted({queue for queue, _ in awaited})
    answer = inquiry.ask(("queues", "\n".join(queues)), lambda: _examine(broker, queues), math.inf)
    return answer or _name_paused(broker, {task for _, task in awaited})


def _examine(broker: Broker, queues: Collection[str]) -> str:
    """Name one of these queues that is paused or has no worker."""
    infos = [info for info in broker.queues(queues) if info.name in queues]
    for info in infos:
        if info.is_paused:
            return f"Queue {info.name!r} in {broker.location} is paused."
    unserved = set(queues) - {info.name for info in infos if info.consumers}
    advice = "Call app.drain() to run its jobs."
    if unserved and broker.capabilities.is_shared:
        # On RabbitMQ, a worker without a free slot is not subscribed.
        unserved -= {queue for worker in broker.ledger.workers() for queue in worker.queues}
        advice = "Start a worker, and check that it uses the same broker and this queue."
    return f"Queue {min(unserved)!r} in {broker.location} has no consumer. {advice}" if unserved else ""
