"""All that a run found, as values that go to JSON and come back."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

import msgspec

from bench.figures import Figure, Metric, Reading


class Unusable(Exception):
    """Results that can't be shown or gone on with; the text says why."""


@dataclass(slots=True)
class Results:
    """What a run found, by `scenario.metric` and by system."""

    #: Where and when it was run, line by line.
    conditions: dict[str, str] = field(default_factory=dict)
    #: Whether it only shows that everything works.
    is_quick: bool = False
    #: The versions of each system that took part, and of its drivers.
    versions: dict[str, dict[str, str]] = field(default_factory=dict)
    #: Why a system could not take part at all.
    absent: dict[str, str] = field(default_factory=dict)
    #: The metrics that were measured, in order.
    metrics: dict[str, Metric] = field(default_factory=dict)
    #: What was measured.
    figures: dict[str, dict[str, Figure]] = field(default_factory=dict)
    #: Why a figure is not there: the system can't, or it failed.
    reasons: dict[str, dict[str, str]] = field(default_factory=dict)

    def figure(self, metric: str, system: str) -> Figure:
        """Return a system's readings; none where it was not measured."""
        return self.figures.get(metric, {}).get(system, Figure())

    def median(self, metric: str, system: str) -> float | None:
        """Return the middle of a system's readings; None where there are none."""
        return self.figure(metric, system).median

    def speeds(self) -> list[list[float]]:
        """Return the machine's speeds during each round: one for each reading."""
        rounds: dict[int, list[float]] = {}
        for by_system in self.figures.values():
            for figure in by_system.values():
                for turn, reading in enumerate(figure.readings):
                    if reading.speed is not None:
                        rounds.setdefault(turn, []).append(reading.speed)
        return [rounds[turn] for turn in sorted(rounds)]

    def add(self, metric: str, system: str, reading: Reading) -> None:
        """Take in one reading."""
        self.figures.setdefault(metric, {}).setdefault(system, Figure()).readings.append(reading)

    def excuse(self, metric: str, system: str, reason: str) -> None:
        """Note why a figure, or a round of it, is not there."""
        self.reasons.setdefault(metric, {})[system] = reason

    def forget(self, beginning: str) -> None:
        """Drop the reasons that begin so."""
        for key, by_system in self.reasons.items():
            self.reasons[key] = {
                system: reason for system, reason in by_system.items() if not reason.startswith(beginning)
            }


def place(folder: Path, *, is_quick: bool) -> Path:
    """Return the file of a run's results. A quick run has its own, so that it costs nobody the figures of an hour."""
    return folder / ("quick.json" if is_quick else "results.json")


def save(results: Results, path: Path) -> None:
    """Write results to a file. A run that is cut off meanwhile still has those of before."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_suffix(".new")
    new.write_text(to_json(results))
    new.replace(path)


def put_aside(path: Path) -> None:
    """Keep what another run wrote to a file, as `….old.json`."""
    if path.exists():
        path.replace(path.with_suffix(".old.json"))


def to_json(results: Results) -> str:
    """Return results as JSON."""
    return json.dumps(asdict(results), indent=1)


def load(path: Path) -> Results:
    """Read what `save` wrote.

    Raises:
        Unusable: it can't be read, or is something else.
    """
    try:
        found = msgspec.json.decode(path.read_bytes(), type=Results)
    except OSError as error:
        raise Unusable(f"{path} can't be read: {error.strerror}.") from error
    except ValueError as error:
        raise Unusable(f"{path} has no results of the bench: {error}.") from error
    if not found.metrics:
        raise Unusable(f"{path} has no results of the bench.")
    return found
