"""An app whose tasks record their runs, for the tests of flows."""

from contextlib import closing, contextmanager
from unittest.mock import patch

from dibs import Backoff, Bury, Ended, current_job
from dibs.app import hooks_of, make_runner
from dibs.brokers.contract import DrainCheck
from dibs.client.state import state_of
from dibs.execution.drain import drain
from tests.conformance.asking import life, status
from tests.support.waiting import receive, until


class Mill:
    def __init__(self, app):
        self.app = app
        #: The task and the arguments of each run.
        self.runs = []
        #: `number` is buried for these values.
        self.broken = set()
        self.deaths = []
        app.on_dead(name="alert")(lambda dead: self.deaths.append(dead.id))

        @app.task(name="number")
        def number(value: int) -> int:
            self.runs.append(("number", value))
            if value in self.broken:
                raise Bury(f"{value} is broken")
            return value

        @app.task(name="flaky", retries=1, backoff=Backoff(first=0))
        def flaky(value: int) -> int:
            self.runs.append(("flaky", value))
            if current_job().attempt == 1:
                raise OSError("try again")
            return value

        @app.task(name="total")
        def total(values: list[int]) -> int:
            self.runs.append(("total", values))
            return sum(values)

        @app.task(name="finish")
        def finish(parts: list[Ended[int]]) -> list[str]:
            self.runs.append(("finish", [part.status for part in parts]))
            return [part.status for part in parts]

        @app.task(name="tree")
        def tree(depth: int) -> int:
            self.runs.append(("tree", depth))
            child = tree.prepare(depth - 1) if depth else number.prepare(1)
            return total.prepare([child.output, number.prepare(10).output]).output

        self.number, self.flaky, self.total, self.finish, self.tree = number, flaky, total, finish, tree

    def ran(self, task):
        return [arguments for name, arguments in self.runs if name == task]

    def drain(self, wanted, *jobs):
        """Run jobs until these jobs or calls have the wanted status."""

        def is_reached():
            self.app.drain()
            return all(status(self.app.broker, job.id) == wanted for job in jobs)

        until(is_reached)

    def serve(self, wanted, *jobs):
        """Do as `drain`, but only for the default queue."""
        app = self.app

        def is_reached():
            return all(status(app.broker, job.id) == wanted for job in jobs)

        def run():
            drain(app.broker, ["default"], make_runner(app), hooks_of(app), state_of(app).gating)
            return is_reached()

        # On RabbitMQ, a drain would wait for the jobs whose keys are in use.
        with patch.object(DrainCheck, "poll", lambda _: is_reached()):
            until(run)

    def part(self, value, **options):
        """Prepare a call in a queue that `serve` leaves alone."""
        self.app.queue("parts")
        return self.number.using(queue="parts", **options).prepare(value)

    def returning(self, *results, name="parent", **options):
        """Declare a task that returns the result whose position it is given, or else None."""
        return self.app.task(name=name, **options)(lambda position=0, key="k": dict(enumerate(results)).get(position))

    def result(self, job):
        self.drain("done", job)
        return job.result(60)

    def has(self, wanted, *jobs):
        """Wait for a status without running a job. Return the record of the last job."""
        return [life(self.app.broker, job.id, lambda found: found.status == wanted) for job in jobs][-1]

    def letters(self):
        return self.app.broker.dead("default", limit=100)

    def replay(self, count):
        until(lambda: len(self.letters()) == count)
        assert self.app.broker.replay("default") == count

    @contextmanager
    def holding(self, *calls, queue="default"):
        """Receive exactly these jobs. Yield the consumer, and the deliveries in this order."""
        with closing(self.app.broker.consume([queue], limit=16)) as consumer:
            consumer.declare_limits({})
            held = {each.message.id: each for each in receive(consumer, len(calls))}
            assert held.keys() == {call.id for call in calls}
            yield consumer, [held[call.id] for call in calls]


def shape(flow):
    """Return the first task, the number of jobs and the predecessors of each box."""
    return [(box.tasks[0], sum(box.counts.values()), box.after) for box in flow.boxes]


@contextmanager
def asking(mill):
    """On RabbitMQ, a worker answers."""
    with mill.holding():
        until(lambda: mill.app.broker.flows.summary().has_reader)
        yield mill.app.control
