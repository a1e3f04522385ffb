"""How long a program takes to start."""

import statistics
import subprocess
import time
from collections.abc import Sequence

from bench.figures import Metric, Reading
from bench.rig import MeasurementFailed, Rig
from bench.scenario import Open, Part, Scenario, Size

_IMPORT = Metric("import", "import, above the bare interpreter", "ms", more_is_better=False)
_HELP = Metric("help", "`--help`", "ms", more_is_better=False)


def _measure_import(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        bare, with_import = [], []
        for _ in range(size.starts):
            bare.append(_milliseconds(rig, ["python", "-c", "pass"]))
            with_import.append(_milliseconds(rig, ["python", "-c", rig.system.statement]))
        return [Reading(statistics.median(with_import) - statistics.median(bare))]


def _measure_help(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        return [Reading(statistics.median(_milliseconds(rig, rig.system.help_command) for _ in range(size.starts)))]


def _milliseconds(rig: Rig, words: Sequence[str]) -> float:
    command = rig.command(words)
    began = time.monotonic()
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, cwd=rig.directory)
    took = (time.monotonic() - began) * 1000
    if ran.returncode:
        raise MeasurementFailed(f"{' '.join(words)} failed: {ran.stderr[-300:]}")
    return took


SCENARIO = Scenario(
    name="startup",
    title="Startup",
    about="What a program imports, in a fresh interpreter, less the bare interpreter, and the command line's "
    "`--help`. Medians of three starts a round.",
    parts=lambda _size: (
        Part(metrics=(_IMPORT,), measure=_measure_import, seconds=lambda size: 1 + size.starts * 0.3),
        Part(metrics=(_HELP,), measure=_measure_help, seconds=lambda size: 1 + size.starts * 0.3),
    ),
)
