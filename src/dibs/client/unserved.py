"""Tells a caller that waits for a result when its task is paused, or no worker consumes its queue or an input's.

The broker is asked in a thread, so a silent broker cannot hold up a timeout. Callers share one answer per queue.
"""

from __future__ import annotations

import math
import threading
import time
import weakref
from collections.abc import Callable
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
#: The most levels of a flow that are searched for the job that holds it up.
_MOST_LEVELS = 20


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
    if answer := inquiry.ask(("queue", queue), lambda: _examine(broker, queue), deadline):
        return answer
    if inquiry.ask(("pauses", ""), lambda: "some" if broker.paused_tasks() else "", deadline) and (
        answer := inquiry.ask(("pause", job_id), lambda: _find_pause(broker, job_id), deadline)
    ):
        return answer
    if not inquiry.ask(("flows", ""), lambda: "some" if broker.flows.summary().pending_jobs else "", deadline):
        return ""
    other = inquiry.ask(("input", job_id), lambda: _find_input_queue(broker, job_id), deadline)
    answer = other and inquiry.ask(("queue", other), lambda: _examine(broker, other), deadline)
    return answer and f"The job waits for another job of its flow. {answer}"


def report(broker: Broker, job_id: str, queue: str) -> bool:
    """Log what `explain` says, and return whether there was something to say."""
    if text := explain(broker, job_id, queue):
        _INQUIRIES.get()[broker].log(text)
    return bool(text)


def _find_queue(broker: Broker, job_id: str) -> str:
    found = broker.ledger.job(job_id)
    return "" if found is None else found.queue


def _find_pause(broker: Broker, job_id: str) -> str:
    found = broker.ledger.job(job_id)
    if found is None or found.status == "running" or all(each.task != found.task for each in broker.paused_tasks()):
        return ""
    return f"Task {found.task!r} in {broker.location} is paused."


def _find_input_queue(broker: Broker, job_id: str) -> str:
    """Return the queue of a job that holds up a pending job, directly or not."""
    for _ in range(_MOST_LEVELS):
        if (links := broker.flows.links(job_id)) is None:
            break
        inputs = {each.status: each.id for each in links.waits_for.first}
        if "ready" in inputs:
            return _find_queue(broker, inputs["ready"])
        if "pending" not in inputs:
            break
        job_id = inputs["pending"]
    return ""


def _examine(broker: Broker, queue: str) -> str:
    info = next((info for info in broker.queues([queue]) if info.name == queue), None)
    place = f"Queue {queue!r} in {broker.location}"
    if info is not None and info.is_paused:
        return f"{place} is paused."
    if info is not None and info.consumers:
        return ""
    if not broker.capabilities.is_shared:
        return f"{place} has no consumer. Call app.drain() to run its jobs."
    # On RabbitMQ, a worker without a free slot is not subscribed.
    if any(queue in worker.queues for worker in broker.ledger.workers()):
        return ""
    return f"{place} has no consumer. Start a worker, and check that it uses the same broker and this queue."
