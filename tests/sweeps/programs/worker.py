"""A worker in a process of its own, which takes every job that may start and runs it only when it is told to."""

import asyncio
import logging
import re
import select
import traceback

from msgspec.structs import replace

from dibs.app import make_runner
from dibs.brokers.rabbitmq.gate.consumer import consumer as rabbit_consumer
from dibs.brokers.rabbitmq.queues.consumer import checkpoints as rabbit_checkpoints
from dibs.client.state import state_of
from dibs.execution.run import Call, Unwatched
from dibs.ledger.job_info import Note
from dibs.model.checkpoints import count_snoozes
from dibs.model.message import now_ms
from dibs.outcome import Cancelled, Released, Run
from dibs.schedules.registrations import Registration
from tests.conformance.asking import snapshot
from tests.support import grouping
from tests.support.remote import CONTEXT
from tests.support.waiting import TIMEOUT, until
from tests.sweeps.programs.tasks import ENDING, QUEUES, make_app

_SLOTS = 100


class Worker:
    def __init__(self, *of_app):
        self._line, theirs = CONTEXT.Pipe()
        self._process = CONTEXT.Process(target=_serve, args=(theirs, grouping.is_on(), *of_app), daemon=True)
        self._process.start()
        theirs.close()

    def ask(self, method, *arguments):
        """Call a method of `_Slots`."""
        self._line.send((method, arguments))
        assert self._line.poll(2 * TIMEOUT), f"the worker did not answer {method}"
        error, answer = self._line.recv()
        assert error is None, error
        return answer

    def kill(self):
        self._process.kill()
        self._process.join()
        self._line.close()


def _serve(line, uses_groups, *of_app):
    if uses_groups:
        grouping.turn_on()
    logging.disable(logging.WARNING)
    rabbit_consumer._PAUSE_DELAY = 0.25  # or a resumed task would wait for 30 seconds
    rabbit_checkpoints.FIRST_WRITE = 0.0  # or a kill would lose the saves of a run's first five seconds
    slots = _Slots(make_app(*of_app))
    while True:
        slots.fill()
        if line in select.select([line, slots.consumer], [], [], slots.consumer.timeout())[0]:
            method, arguments = line.recv()
            try:
                line.send((None, getattr(slots, method)(*arguments)))
            except Exception:  # noqa: BLE001 -- `ask` raises it
                line.send((traceback.format_exc(), None))
            if method == "close":
                return


class _Stopping(Unwatched):
    def save(self, header):
        return True


class _Slots:
    def __init__(self, app):
        self._app = app
        self._runner = make_runner(app)
        self.consumer = state_of(app).gating.consume(app.broker, QUEUES, limit=_SLOTS)
        member = Registration(started=now_ms(), queues=QUEUES, catalog=app.schedules._pack_catalog())
        self._reconciler = self.consumer.reconcile(member)
        #: The delivery and the call of each running job.
        self._held = []

    def fill(self):
        while batch := self._reconciler.take():
            self._reconciler.store(self._runner.revise_waiting(batch))
        while deliveries := self.consumer.receive(_SLOTS - len(self._held)):
            for delivery in deliveries:
                begun = Cancelled() if self._is_cancelled(delivery) else self._runner.begin(delivery.message)
                if isinstance(begun, Call):
                    self._held.append((delivery, begun))
                else:
                    self.consumer.settle([(delivery, begun)])

    def look(self):
        """Return what each running job was given, and whether it was told to stop."""
        self.fill()
        self.consumer.show(snapshot("host:1", *(delivery for delivery, _ in self._held)))
        running = {
            delivery.message.id: {
                "arguments": re.sub(rb'expired: [^"]*', b"expired", delivery.message.body),  # without the seconds
                "tenant": delivery.message.headers.get("tenant"),
                "is_stopping": self._is_cancelled(delivery),
                "checkpoint": call.saver and call.kwargs["last"].value,
                "snoozes": count_snoozes(delivery.message.headers),
            }
            for delivery, call in self._held
        }
        assert len(running) == len(self._held), "a job runs twice"
        return running

    def is_caught_up(self):
        return self._reconciler.is_caught_up

    def knows_pauses(self, queues, tasks):
        """Tell whether exactly these pauses have reached a worker of RabbitMQ."""
        receiver = self.consumer._receiver
        paused = {queue for queue, each in receiver._subscriptions.items() if each.is_paused}
        return (paused, set(receiver.control.pauses)) == (queues, tasks)

    def save(self, job):
        delivery, call = self._held[self._index_of(job)]
        last = call.kwargs["last"]
        last.save(last.value + 1)
        self.consumer.note([(_with_saves(delivery, call), Note(checkpoint=call.saver.encode()))])
        if self._app.url.startswith("amqp"):  # which writes on another thread
            held = self.consumer._checkpoints
            held._link().spawn(asyncio.sleep(0)).result(TIMEOUT)
            until(lambda: held.jobs[delivery.receipt].queue.unwritten is None)

    def end(self, step):
        delivery, call = self._held.pop(self._index_of(step.job))
        ENDING.set(step)
        watch = _Stopping() if step.how == "hand over" else Unwatched()
        outcome = Cancelled() if step.how == "stop" else call.run(watch)
        delivery = _with_saves(delivery, call)
        if isinstance(outcome, Released):
            self.consumer.note([(delivery, Note(interrupted=Run(now_ms(), now_ms())))])
        self.consumer.settle([(delivery, outcome)])

    def close(self):
        self._reconciler.close()
        self.consumer.close()
        self._app.close()

    def _index_of(self, job):
        return [delivery.message.id for delivery, _ in self._held].index(job)

    def _is_cancelled(self, delivery):
        return any(each.receipt == delivery.receipt for each in self.consumer.cancelled())


def _with_saves(delivery, call):
    return delivery if call.saver is None else replace(delivery, message=call.saver.message)
