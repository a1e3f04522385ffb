"""What a job costs a real producer and a real worker, in system calls as strace counts them."""

import subprocess
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from dibs.model.message import new_id
from tests.budgets.programs import PRODUCER, WATCHED, environment
from tests.support.workers import ROOT
from tests.support.worlds import World


class Cost(NamedTuple):
    """What one more job takes."""

    #: Waits for the disk.
    syncs: float
    #: Messages to other processes, and to threads that wait for sockets.
    sends: float
    #: System calls of all kinds, save those by which threads wait for each other.
    calls: float


class Bench:
    """One broker, and programs that are watched while they use it."""

    def __init__(self, world: World, directory: Path) -> None:
        self._world = world
        self._directory = directory

    def cost_of_handing_over(self, how: str, few: int, many: int) -> Cost:
        """Have so many jobs handed over one by one, or all in one call."""
        counted = [self._count([*PRODUCER, how, str(count)], new_id()) for count in (few, many)]
        return _difference(*counted, jobs=many - few)

    def cost_of_working_off(self, few: int, many: int) -> Cost:
        """Have a worker do so many jobs that wait."""
        counted = []
        for count in (few, many):
            namespace = new_id()
            subprocess.run(
                [*PRODUCER, "many", str(count)], env=environment(self._world, namespace), cwd=ROOT, check=True
            )
            counted.append(self._count([*WATCHED, "batches"], namespace))
        return _difference(*counted, jobs=many - few)

    def _count(self, command: list[str], namespace: str) -> Counter[str]:
        """Run a program to its end; return how often it and all that it started made each system call."""
        out = self._directory / f"{namespace}.txt"
        watched = ["strace", "-f", "-qq", "-c", "-U", "calls,name", "-o", str(out), *command]
        subprocess.run(watched, env=environment(self._world, namespace), cwd=ROOT, check=True)
        lines = [line.split() for line in out.read_text().splitlines()]
        return Counter({words[1]: int(words[0]) for words in lines if len(words) == 2 and words[0].isdigit()})


def _difference(few: Counter[str], many: Counter[str], *, jobs: int) -> Cost:
    """Return what the jobs cost that the second run had more: what a program does once is in both."""
    more = {name: (many[name] - few[name]) / jobs for name in many.keys() - {"total", "futex"}}
    syncs = more.get("fdatasync", 0.0) + more.get("fsync", 0.0)
    sends = sum(more.get(name, 0.0) for name in ("sendto", "sendmsg", "write"))
    return Cost(syncs, sends, sum(more.values()))


@pytest.fixture
def bench(shared_world: World, tmp_path: Path) -> Bench:
    """A bench on each broker that processes share."""
    return Bench(shared_world, tmp_path)


def test_a_job_handed_over_by_itself_waits_once(bench: Bench, shared_world: World) -> None:
    cost = bench.cost_of_handing_over("one", 100, 300)

    if shared_world.name == "sqlite":  # for the disk: 21 calls, most of them SQLite's
        assert cost.syncs == pytest.approx(1.0, abs=0.1)
        assert cost.calls < 30
    else:  # for the server: one message goes there, and one to the thread that sends it: 11 calls
        assert cost.sends < 3
        assert cost.calls < 20


def test_jobs_handed_over_together_cost_a_call_for_several(bench: Bench) -> None:
    cost = bench.cost_of_handing_over("many", 1000, 3000)  # 0.23 calls on SQLite, 0.05 on RabbitMQ

    assert cost.syncs < 0.005
    assert cost.calls < 0.5


def test_a_job_costs_a_busy_worker_a_few_calls_and_no_wait_for_the_disk(bench: Bench) -> None:
    cost = bench.cost_of_working_off(1000, 4000)

    assert cost.syncs < 0.05
    assert cost.sends < 4
    assert cost.calls < 40
