"""Has the broker store the saves that executors wait for, and answers them. See `executor/runs/save_wait.py`."""

from __future__ import annotations

from concurrent.futures import Future

from dibs.worker.frames import SaveAnswer
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import Child


class AwaitedSaves:
    """The saves that the broker has not stored yet."""

    def __init__(self, client: BrokerClient) -> None:
        self._client = client
        self.requests: list[tuple[Child, SaveAnswer, Future[None]]] = []

    def hear(self, child: Child, number: int, serial: int) -> None:
        """Store the checkpoints that a run's delivery has just got."""
        if (delivery := child.running.get(number)) is None:
            return
        if (storing := self._client.save(delivery)) is None:
            child.link.post(SaveAnswer(number, None))
        else:
            self.requests.append((child, SaveAnswer(number, serial), storing))

    def serve(self) -> None:
        """Answer the saves that are stored. Call it after `receive`, which consumes the wake-up of an answer."""
        requests, self.requests = self.requests, []
        for child, answer, storing in requests:
            if answer.number not in child.running:
                continue
            if storing.done():
                child.link.post(answer)
            else:
                self.requests.append((child, answer, storing))
