"""TaskIQ on aio-pika, on a quorum and on a classic queue."""

from collections.abc import Sequence

from bench.system import MAIN, Kind, Load, Store, System


def _worker(load: Load) -> Sequence[Sequence[str]]:
    command = [
        "taskiq",
        "worker",
        "bench.apps.taskiq:broker",
        "--log-level",
        "WARNING",
        "--ack-type",
        "when_executed",
    ]
    return [[*command, "--workers", str(load.executors), "--max-async-tasks", str(load.concurrency(100))]]


def _system(queue_type: str, name: str) -> System:
    return System(
        name=name,
        kind=Kind.PEER,
        store=Store.RABBITMQ,
        app="bench.apps.taskiq",
        requirements=("taskiq", "taskiq-aio-pika", "uvloop"),
        packages=("taskiq", "taskiq-aio-pika", "aio-pika"),
        statement="from taskiq_aio_pika import AioPikaBroker",
        worker=_worker,
        durability=f"`--ack-type when_executed`; confirms are always on; {queue_type} queue, durable",
        configuration="`--workers EXECUTORS --max-async-tasks SLOTS` on uvloop; 100 tasks and a prefetch of 128 in a "
        "drain; 16 coroutines, not threads",
        backlog=25_000,
        help_command=("taskiq", "--help"),
        environment={"BENCH_QUEUE_TYPE": queue_type},
        lacks={"enqueue.bulk": "has no bulk hand-over"},
        scenarios=MAIN if queue_type == "classic" else frozenset(),
    )


SYSTEMS = (_system("quorum", "taskiq"), _system("classic", "taskiq-classic"))
