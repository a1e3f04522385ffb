"""taskito on SQLite."""

from collections.abc import Sequence

from bench.system import Kind, Load, Store, System


def _worker(load: Load) -> Sequence[Sequence[str]]:
    return [["taskito", "worker", "--app", "bench.apps.taskito:queue"]] * load.executors


SYSTEMS = (
    System(
        name="taskito",
        kind=Kind.PEER,
        store=Store.SQLITE,
        app="bench.apps.taskito",
        requirements=("taskito", "python=3.14"),  # it has no build for 3.15
        packages=("taskito", "python"),
        statement="from taskito import Queue",
        worker=_worker,
        durability="`synchronous=NORMAL`, and no option for more",
        configuration="`workers=SLOTS` threads; a process for each executor; in a drain, 100 threads, batches of "
        "100 and a poll every millisecond",
        keeps_results=True,
        backlog=10_000,
        weaker="does not sync, so a power cut may lose jobs",
        help_command=("taskito", "--help"),
    ),
)
