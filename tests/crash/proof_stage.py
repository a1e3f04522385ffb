"""Eight workers, a producer and a PostgreSQL with a synchronous standby, for a test that breaks each of them.

What ran is known from the tasks' own records, which `dibs chaos` also uses, and never from the broker.
"""

import itertools
import random
import signal
import threading
import time
from contextlib import ExitStack, closing

from dibs import BrokerError, HandoverUncertain
from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import KEYS, PlannedJob
from dibs.tools.chaos.tasks import work
from dibs.tools.harness.event_log import EventWriter, Evidence, environment
from tests.crash import proof_tasks
from tests.support.pgbouncer import PgBouncer
from tests.support.postgres_node import PostgresNode
from tests.support.proxy import Proxy
from tests.support.waiting import until
from tests.support.workers import Worker, is_alive
from tests.support.worlds_postgres import PostgresWorld

WORKERS = 8
#: The prefix of the ids of the producer's jobs.
RUN = "proof"
#: Seconds for a step. Some take two leases: one until a worker may judge others, and one until it finds them dead.
PATIENCE = 180.0
#: The producer pauses while this many jobs are unfinished, so a slow machine gets no endless backlog.
_BACKLOG = 600


class Servers:
    """A primary, its standby, and the route by which clients reach them: "direct", "pgbouncer" or "latency"."""

    def __init__(self, route, stack):
        self.primary = stack.enter_context(PostgresNode(wal_keep_size="512MB"))
        self._database = PostgresWorld(self.primary).database
        self._standby = stack.enter_context(self.primary.standby())
        self._pooler, self._proxies = None, []
        ports = [self.primary.port, self._standby.port]
        if route == "pgbouncer":
            self._pooler = stack.enter_context(PgBouncer(self.primary.port))
            ports = [self._pooler.port]
        elif route == "latency":
            self._proxies = [stack.enter_context(Proxy(port, latency=0.01)) for port in ports]  # each way
            ports = [proxy.port for proxy in self._proxies]
        self.url = f"postgresql://app@{','.join(f'127.0.0.1:{port}' for port in ports)}/{self._database}"

    def restart(self):
        self.primary.restart()

    def crash_a_backend(self):
        self.primary.crash()

    def kill_and_start(self):
        self.primary.kill()
        self.primary.start()

    def fail_over(self):
        self.primary.kill()
        self._standby.promote()
        self.primary = self._standby
        if self._pooler:
            self._pooler.point_at(self.primary.port)

    def cut_connections(self):
        if self._pooler:
            self._pooler.kill()
            self._pooler.start()
        elif self._proxies:
            for proxy in self._proxies:
                proxy.cut()
        else:
            self.primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")


class ProofStage:
    """Keeps the workers running, and collects the evidence."""

    def __init__(self, route, directory):
        self.account = Account(RUN)
        #: The producer's jobs, by their ids without the last part.
        self.orders = {}
        self.strikes = []
        self._route = route
        self._directory = directory
        self._logs = directory / "evidence"
        self._logs.mkdir()
        self._evidence = Evidence(self._logs)
        self._answers = EventWriter(self._logs, 0)
        self._has_enough = threading.Event()
        self._numbers = itertools.count()

    def __enter__(self):
        with ExitStack() as stack:
            self._stack = stack
            self.servers = Servers(self._route, self._stack)
            self.app = stack.enter_context(closing(proof_tasks.app))
            self.app.use(self.servers.url)
            self.workers = {number: self._start_worker(number) for number in range(1, WORKERS + 1)}
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def until(self, condition):
        """Wait for a condition, with fresh evidence. A worker may exit only if it starts during an outage."""

        def look():
            self.account.add(self._evidence.news())
            for number, worker in self.workers.items():
                if not is_alive(worker.pid):
                    assert "worker ready" not in worker.log, worker.log
                    self.workers[number] = self._start_worker(number)
            return condition()

        until(look, within=PATIENCE)

    def ready(self):
        """Return the numbers of the workers whose executor has started."""
        return [number for number, worker in self.workers.items() if self.account.came_up & set(worker.executors)]

    def runs(self, job):
        return self.account.runs.get(job, [])

    def hold(self, key):
        """Enqueue a job that runs until `release`, and return its id."""
        return self._enqueue(self.app.get_task("hold"), PlannedJob("long", 0.0, "", None, key), key)

    def block(self):
        (self._directory / "release").unlink()

    def release(self):
        (self._directory / "release").touch()

    def kill(self, number):
        """Kill a worker and start its successor."""
        worker = self.workers[number]
        self.strikes.append(Strike("supervisor", time.monotonic(), frozenset(worker.executors)))
        worker.kill()
        self.workers[number] = self._start_worker(number)

    def stop_workers(self):
        """Stop the workers in good order, and return their exit codes."""
        self.until(lambda: len(self.ready()) == WORKERS)
        for worker in self.workers.values():
            worker.wait_ready().signal(signal.SIGTERM)
        return [worker.wait(PATIENCE) for worker in self.workers.values()]

    def start_producing(self):
        self._producer = threading.Thread(target=self._produce, name="producer")
        self._producer.start()
        self._stack.callback(self.stop_producing)

    def stop_producing(self):
        self._has_enough.set()
        self._producer.join()

    def _produce(self):
        """Enqueue bursts that crowd one key, and some plain and delayed jobs."""
        dice = random.Random(0)
        for turn in itertools.count():
            for key in (*[turn % KEYS] * 4, None, None):
                if self._has_enough.wait(0.03):
                    return
                if len(self.account.told) - len(self.account.done) < _BACKLOG:
                    order = PlannedJob("medium", dice.uniform(0.05, 0.4), "", dice.choice([None] * 9 + [0.5]), key)
                    if key is None:
                        self._enqueue(self.app.get_task(work.name), order, order.seconds)
                    else:
                        self._enqueue(self.app.get_task("limited"), order, key, order)

    def _enqueue(self, task, order, *args):
        name = f"{RUN}.{next(self._numbers)}"
        self.orders[name] = order
        job, answer = f"{name}.0", "told"
        try:
            task.using(id=job, delay=order.delay).enqueue(*args)
        except HandoverUncertain:
            answer = "uncertain"
        except BrokerError:
            answer = "refused"
        self._answers.write(answer, job)
        return job

    def _start_worker(self, number):
        env = environment(self._logs, number) | {"DIBS_URL": self.servers.url}
        arguments = ("tests.crash.proof_tasks:app", "-p", "1", "-c", "4")
        return self._stack.enter_context(Worker(*arguments, directory=self._directory / "logs", env=env))
