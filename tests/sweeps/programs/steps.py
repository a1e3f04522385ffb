"""The steps of a program. Each prints as the code that makes it, and `run` returns what its caller would see."""

import msgspec

from tests.sweeps.programs.tasks import QUEUES, Call, prepare


class Step(msgspec.Struct, frozen=True, repr_omit_defaults=True):
    pass


class Enqueue(Step):
    calls: list[Call]

    def run(self, stage):
        stage.calls |= {call.id: call for call in self.calls}
        stage.app.enqueue_many(prepare(stage.app, self.calls))


class End(Step):
    """End a run in one of the ways of `tasks.py`. With "stop", the job obeys its cancel.

    With "hand over", its save meets a worker that is stopping.
    """

    job: str
    how: str = "return"
    children: list[Call] = []

    def run(self, stage):
        stage.calls |= {call.id: call for call in self.children}
        stage.advanced.add(self.job)
        if self.how == "fan out":
            stage.fanned_out.add(self.job)
        stage.worker.ask("end", self)


class Save(Step):
    """Save the checkpoint of a running job, and wait until it would outlast the worker."""

    job: str

    def run(self, stage):
        stage.advanced.add(self.job)
        stage.worker.ask("save", self.job)


class Cancel(Step):
    job: str

    def run(self, stage):
        return stage.app.job(self.job).cancel()


class CancelAll(Step):
    task: str
    status: str

    def run(self, stage):
        return stage.app.control.cancel(task=self.task, status=self.status)


class Replay(Step):
    job: str

    def run(self, stage):
        return stage.app.control.replay(self.job)


class Drop(Step):
    job: str

    def run(self, stage):
        return stage.app.control.drop(self.job)


class Purge(Step):
    queue: str
    state: str = "ready"

    def run(self, stage):
        return stage.app.control.purge(self.queue, self.state)


class RetryNow(Step):
    task: str

    def run(self, stage):
        return stage.app.control.retry(task=self.task)


class StartNow(Step):
    job: str

    def run(self, stage):
        return stage.app.control.retry(self.job)


class ResumeLimit(Step):
    name: str
    key: str | None = None

    def run(self, stage):
        return stage.app.control.resume_limit(self.name, key=self.key)


class Pause(Step):
    queue: str

    def run(self, stage):
        stage.app.control.pause(self.queue)
        stage.paused_queues.add(self.queue)


class Resume(Step):
    queue: str

    def run(self, stage):
        stage.app.control.resume(self.queue)
        stage.paused_queues.discard(self.queue)


class PauseTask(Step):
    task: str

    def run(self, stage):
        stage.app.control.pause_task(self.task)
        stage.paused_tasks.add(self.task)


class ResumeTask(Step):
    task: str

    def run(self, stage):
        stage.app.control.resume_task(self.task)
        stage.paused_tasks.discard(self.task)


class KillWorker(Step):
    """On RabbitMQ, the next worker also takes over as the owner."""

    def run(self, stage):
        stage.replace_worker()


class StopWorker(Step):
    def run(self, stage):
        stage.worker.ask("close")
        stage.replace_worker()


class Deploy(Step):
    """Replace the worker and the producer. The queues are paused meanwhile, or deliveries would race the pass."""

    version: str

    def run(self, stage):
        queues = [queue for queue in QUEUES if queue not in stage.paused_queues]
        stage.worker.ask("close")
        for queue in queues:
            stage.app.control.pause(queue)
        stage.switch_to(self.version)
        for queue in queues:
            stage.app.control.resume(queue)
