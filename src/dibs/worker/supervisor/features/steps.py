"""Has the broker store the steps that executors wait for, and answers them. One turn's steps are stored together."""

from collections import deque
from functools import partial

from dibs.worker.frames import StepAnswer, StepRequest
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import ExecutorHandle


class AwaitedSteps:
    """A step that gets no answer returns after a few seconds."""

    def __init__(self, client: BrokerClient) -> None:
        self._client = client
        #: The consumer adds to it, on any thread.
        self.stored: deque[tuple[ExecutorHandle, int, int]] = deque()

    def on_frame(self, executor: ExecutorHandle, request: StepRequest) -> None:
        """Pass a step on, unless its run has ended."""
        if request.number in executor.running:
            on_stored = partial(self.stored.append, (executor, request.number, request.ticket))
            self._client.append(*executor.keep_step(request, on_stored), is_awaited=True)

    def serve(self) -> None:
        """Answer the steps that are stored. Call it after `receive`, which consumes the wake-up of an answer."""
        while self.stored:
            executor, number, ticket = self.stored.popleft()
            if number in executor.running:
                executor.link.post(StepAnswer(ticket))
