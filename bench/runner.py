"""One run: round by round, each with every part of every scenario, and the systems taking turns.

So a run that is cut off has figures of everything.
"""

import contextlib
import datetime as dt
import hashlib
import os
import platform
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path

from bench import speed, venvs
from bench.results import Results, Unusable, place, save
from bench.rig import ROOT, MeasurementFailed, Rig, open_rig
from bench.scenario import Part, Scenario, Size, is_asked, turns, why_not
from bench.servers import Servers
from bench.system import System
from bench.systems import SYSTEMS

#: What a figure depends on, in the repository. A run rewrites the README, which must not keep it from going on.
_MEASURED = ("src", "bench", ":(exclude)bench/README.md")
#: The folders of an absolute path; a URL has none.
_FOLDERS = re.compile(r"(?<![\w:/.-])/(?:[^\s/\"']+/)+")
#: How the reason begins where a system was able to but did not.
_FAILED = "failed: "


class Runner:
    """Runs scenarios on systems.

    Args:
        systems: who takes part.
        scenarios: what they are asked.
        size: how much.
        folder: where environments, servers and stores go.
        results: of a run that was cut off: what it found is not measured again, but what failed is.
        wanted: the keys of the metrics to measure, each with the name of a system. None: all.

    Raises:
        Unusable: the results are of other code.
    """

    def __init__(
        self,
        systems: Sequence[System],
        scenarios: Sequence[Scenario],
        size: Size,
        folder: Path,
        results: Results | None = None,
        *,
        wanted: Collection[tuple[str, str]] | None = None,
    ) -> None:
        self._wanted = wanted
        self._systems = systems
        self._scenarios = scenarios
        self._size = size
        self._folder = folder
        self._pythons: dict[str, Path] = {}
        self._servers = Servers(folder / "servers")
        self.results = results or Results(is_quick=size.is_quick)
        if results:
            _check_same(results)
            results.forget(_FAILED)

    def run(self) -> Results:
        """Do all of it. What was found so far is kept in a file after each measurement."""
        with _cleared(self._folder / "servers"), contextlib.closing(self._servers):
            self._set_up()
            self._note_conditions()
            self._note_metrics()
            for system, part, keys in self._missing():
                self._measure(system, part, keys)
                save(self.results, place(self._folder, is_quick=self._size.is_quick))
        return self.results

    def expected_seconds(self) -> float:
        """Estimate how long that takes, without setting up."""
        return sum(part.seconds(self._size) for _, part, _ in self._missing())

    def _missing(self) -> Iterator[tuple[System, Part, list[str]]]:
        """Yield what is to be measured yet, with the keys of its metrics, as it stands when it is asked for."""
        for turn in range(self._size.rounds):
            for scenario in self._scenarios:
                for system, part in turns(scenario, self._systems, self._size, turn):
                    keys = _keys(scenario, part)
                    if self._is_wanted(system, keys) and self._is_missing(system, keys[0], turn):
                        yield system, part, keys

    def _is_wanted(self, system: System, keys: Sequence[str]) -> bool:
        return self._wanted is None or any((key, system.name) in self._wanted for key in keys)

    def _is_missing(self, system: System, key: str, turn: int) -> bool:
        """Tell whether a system has no reading of this round, and is worth asking.

        Whoever has failed, or never did what was waited for, would most likely have one wait for the same again.
        """
        if system.name in self.results.absent or system.name in self.results.reasons.get(key, {}):
            return False
        figure = self.results.figures.get(key, {}).get(system.name)
        return figure is None or (len(figure.readings) <= turn and bool(figure.values))

    def _note_conditions(self) -> None:
        now = _conditions(self._folder)
        if "Date" in self.results.conditions:
            now = {"Date": f"{self.results.conditions['Date']}, went on at {now['Date']}"}
        self.results.conditions |= now

    def _note_metrics(self) -> None:
        """Note what is measured, and who can't take part in it."""
        for scenario in self._scenarios:
            for part in scenario.parts(self._size):
                keys = _keys(scenario, part)
                self.results.metrics |= dict(zip(keys, part.metrics, strict=True))
                for system in self._systems:
                    if is_asked(system, scenario) and (reason := why_not(system, scenario, part)):
                        self._excuse(system, keys, reason)

    def _set_up(self) -> None:
        for system in self._systems:
            _say(f"setting up {system.name}")
            self.results.absent.pop(system.name, None)
            try:
                python = venvs.interpreter(system.requirements, self._folder / "venvs")
                self.results.versions[system.name] = venvs.versions(python, system.packages)
                self.results.conditions[system.store.value] = self._servers.get(system.store).version()
                self._pythons[system.name] = python
            except Exception as error:  # noqa: BLE001 -- whatever it is, it is shown, and the others go on
                self.results.absent[system.name] = _first_words(error)
                _say(f"  {system.name} is out: {_first_words(error)}")

    def _measure(self, system: System, part: Part, keys: Sequence[str]) -> None:
        def opened(name: str = system.name, /) -> AbstractContextManager[Rig]:
            if name not in self._pythons:
                raise MeasurementFailed(f"{name} takes no part in this run.")
            return open_rig(SYSTEMS[name], self._pythons[name], self._servers, self._folder / "stores")

        speed_now = speed.measure()
        try:
            readings = part.measure(opened, self._size)
        except Exception as error:  # noqa: BLE001 -- whatever it is, it is shown, and the others go on
            self._excuse(system, keys, f"{_FAILED}{_first_words(error)}")
            _say(f"{keys[0]}: {system.name} failed: {_first_words(error)}")
            return
        for key, metric, reading in zip(keys, part.metrics, readings, strict=True):
            self.results.add(key, system.name, replace(reading, speed=speed_now))
            value = "none" if reading.value is None else f"{reading.value:,.{metric.digits}f} {metric.unit}"
            lost = f", {reading.lost} lost" if reading.lost else ""
            note = f" ({reading.note})" if reading.note else ""
            _say(f"{key}: {system.name} {value}{lost}{note}, at speed {speed_now:.0f}")

    def _excuse(self, system: System, keys: Sequence[str], reason: str) -> None:
        for key in keys:
            self.results.excuse(key, system.name, reason)


def _keys(scenario: Scenario, part: Part) -> list[str]:
    return [f"{scenario.name}.{metric.key}" for metric in part.metrics]


def _check_same(results: Results) -> None:
    commit = results.conditions.get("dibs at", "none")
    if commit != _commit():
        raise Unusable(f"The results are of dibs at {commit}, this is {_commit()}.")


def _conditions(folder: Path) -> dict[str, str]:
    """Say where and when this is run."""
    return {
        "Date": dt.datetime.now(dt.UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "dibs at": _commit(),
        "Python": f"{platform.python_implementation()} {platform.python_version()}",
        "Machine": f"{len(os.sched_getaffinity(0))} cores, {_processor()}, {platform.system()} {platform.release()}",
        "fsync of 4 KiB": f"{_fsync_milliseconds(folder):.2f} ms, appending, on the disk that holds the stores",
        "Load when it began": f"{os.getloadavg()[0]:.2f} processes",
    }


def _commit() -> str:
    """Return the last commit that changed what is measured or measures, and which changes there are since."""
    commit = _git("log", "-1", "--format=%h", "--", *_MEASURED)
    changes = _git("status", "--porcelain", "--", *_MEASURED) + _git("diff", "HEAD", "--", *_MEASURED)
    if commit and changes:
        return f"{commit}-dirty-{hashlib.sha256(changes.encode()).hexdigest()[:7]}"
    return commit or "no checkout"


def _git(*words: str) -> str:
    with contextlib.suppress(OSError):
        return subprocess.run(
            ["git", "-C", str(ROOT), *words], capture_output=True, text=True, check=False
        ).stdout.strip()
    return ""


def _processor() -> str:
    with contextlib.suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.machine()


def _fsync_milliseconds(folder: Path) -> float:
    """Return the median of a few: what every durable hand-over pays at least."""
    took = []
    path = folder / "fsync"
    with path.open("wb", buffering=0) as file:
        for _ in range(50):
            file.write(b"x" * 4096)
            began = time.perf_counter()
            os.fsync(file.fileno())
            took.append(time.perf_counter() - began)
    path.unlink()
    return statistics.median(took) * 1000


@contextlib.contextmanager
def _cleared(folder: Path) -> Iterator[None]:
    """Remove what the servers of the last run left, if it was cut off, and what this one's leave."""
    shutil.rmtree(folder, ignore_errors=True)
    try:
        yield
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _first_words(error: Exception) -> str:
    """Return what an error says, with files by their names alone: it is published, and folders are one machine's."""
    return _FOLDERS.sub("", " ".join(str(error).split()))[:500] or type(error).__name__


def _say(text: str) -> None:
    print(f"{dt.datetime.now(dt.UTC):%H:%M:%S} {text}", file=sys.stderr, flush=True)
