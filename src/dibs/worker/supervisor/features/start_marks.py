"""Has the broker store the start marks that executors wait for, and answers them. See `dibs.model.start_marks`.

An executor confirms each start. If it dies before that, its job is requeued without the mark.
"""

from concurrent.futures import Future
from dataclasses import dataclass
from typing import assert_never

from msgspec.structs import replace

from dibs.errors import BrokerError
from dibs.model.message import Delivery
from dibs.model.start_marks import MarkAnswer, bury_lost_run, with_start_mark, with_void_mark
from dibs.outcome import Dead, Outcome, Released, RetryIn, clip_error
from dibs.worker.frames import StartAnswer
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import ExecutorHandle

#: Seconds for which a job is delayed if the broker refuses its mark.
_DELAY = 5.0


@dataclass(slots=True)
class _Request:
    executor: ExecutorHandle
    delivery: Delivery
    #: None until the broker is asked.
    answer: Future[MarkAnswer] | None = None
    is_passed_on: bool = False


class StartMarks:
    """The runs that have asked for a mark, and have not started yet."""

    def __init__(self, client: BrokerClient) -> None:
        self._client = client
        #: By run number.
        self.requests: dict[int, _Request] = {}
        #: The jobs that will not start here, and whose marks are on their way.
        self.orphans: list[tuple[Delivery, Future[MarkAnswer]]] = []

    def on_frame(self, executor: ExecutorHandle, number: int) -> None:
        """Accept a request. The broker is asked later, because this may be the last frame of a dead executor."""
        self.requests[number] = _Request(executor, executor.running[number])

    def confirm(self, executor: ExecutorHandle, number: int) -> None:
        """Record that a run has started."""
        del self.requests[number]
        executor.keep_start_mark(number)

    def adopt(self, executor: ExecutorHandle) -> None:
        """Take from a dead executor the jobs that may have a mark, and have neither started nor been cancelled."""
        for number in self.requests.keys() & executor.running.keys():
            if number in executor.cancels.stopped or number not in executor.cancels.deadlines:
                self.adopt_run(executor, number)
            self.requests.pop(number, None)

    def adopt_run(self, executor: ExecutorHandle, number: int) -> bool:
        """Take a job whose run will not start, if it may have a mark. Return whether it was taken."""
        request = self.requests.pop(number, None)
        if request is None or request.answer is None:
            return False
        self.orphans.append((executor.finish(number)[0], request.answer))
        return True

    def serve(self) -> None:
        """Pass on the new requests and answers. Call it after `receive`, which consumes the wake-up of an answer."""
        for number, request in list(self.requests.items()):
            if number not in request.executor.running:
                del self.requests[number]
            elif not request.is_passed_on:
                self._pursue(number, request)
        for orphan in [orphan for orphan in self.orphans if orphan[1].done()]:
            self.orphans.remove(orphan)
            self._end_orphan(*orphan)

    def _pursue(self, number: int, request: _Request) -> None:
        if request.answer is None:
            request.answer = self._client.mark_start(request.delivery)
        if request.answer.done():
            instead = _instead_of_run(request.delivery, request.answer)
            if isinstance(instead, Dead):
                request.executor.keep_start_mark(number)
            request.executor.link.post(StartAnswer(number, instead))
            request.is_passed_on = True

    def _end_orphan(self, delivery: Delivery, answer: Future[MarkAnswer]) -> None:
        instead = _instead_of_run(delivery, answer)
        if instead is None or isinstance(instead, Dead):
            delivery = replace(delivery, message=with_start_mark(delivery.message))
        self._client.end(delivery, instead or RetryIn(0.0, with_void_mark(delivery.message)))


def _instead_of_run(delivery: Delivery, answer: Future[MarkAnswer]) -> Outcome | None:
    """Return the outcome of a job that must not start, or None if it may."""
    try:
        result = answer.result()
    except BrokerError as error:
        text = f'The job has not started, because on_crash="bury" needs a record of its start. {error}'
        return RetryIn(_DELAY, replace(delivery.message, error=clip_error(text), due=None))
    match result:
        case "stored":
            return None
        case "found":
            return bury_lost_run()
        case "lost":
            return Released()
        case _:
            assert_never(result)
