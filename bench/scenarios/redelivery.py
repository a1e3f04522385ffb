"""How soon a job starts again when its worker was killed, all of its processes at once."""

from collections.abc import Sequence

from bench.figures import Metric, Reading
from bench.processes import Tree
from bench.rig import MeasurementFailed, Rig
from bench.scenario import Open, Part, Scenario, Size

_METRIC = Metric("median", "started again after", "s", more_is_better=False, digits=3)
#: Long enough to be found and killed in the middle of.
_JOB_SECONDS = 10.0


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        rig.produce("one", 0)  # creates the queues, which not every system can do twice at once
        workers = [rig.start(has_rival=True), rig.start(has_rival=True)]
        rig.wait_two_slots(*workers)
        killed = _kill_in_the_middle(rig, workers, size)
        rig.records.wait(lambda: _began_after(rig, killed) is not None, size.redelivery_limit)
        if (began := _began_after(rig, killed)) is None:
            return [Reading(None, note=f"over {size.redelivery_limit:.0f} s")]
        return [Reading((began - killed) / 1e9)]


def _kill_in_the_middle(rig: Rig, workers: list[Tree], size: Size) -> int:
    """Enqueue a job and kill the worker that runs it. Return the time of the kill."""
    rig.produce("one", 1, seconds=(_JOB_SECONDS,))
    if not rig.records.wait(lambda: bool(rig.records.read()), size.quiet):
        raise MeasurementFailed(f"The job did not start within {size.quiet:.0f} s.")
    pid = rig.records.read()[0].pid
    victim = next((worker for worker in workers if pid in worker.members()), None)
    if victim is None or any(run.end for run in rig.records.read()):
        raise MeasurementFailed(f"The job ended, or its process {pid} was gone, before it could be killed.")
    return victim.kill()


def _began_after(rig: Rig, killed: int) -> int | None:
    return min((run.start for run in rig.records.read() if run.start > killed), default=None)


SCENARIO = Scenario(
    name="redelivery",
    title="When a worker is killed",
    about="Two workers; the one that runs a job is killed with SIGKILL, all of its processes at once; timed from the "
    "kill to the job's next start in the other one.",
    # About a third of the systems use up the limit, and they are asked in only one of five rounds.
    parts=lambda _size: (
        Part(metrics=(_METRIC,), measure=_measure, seconds=lambda size: 2 + size.redelivery_limit / 15),
    ),
)
