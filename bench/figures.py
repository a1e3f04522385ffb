"""Figures: one reading, and what a number of them come to. Pure values that go to and from JSON."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Metric:
    """Something that a scenario measures."""

    key: str
    title: str
    unit: str
    #: Whether a larger value is the better one.
    more_is_better: bool = True
    digits: int = 0


@dataclass(frozen=True, slots=True)
class Reading:
    """What one measurement gave."""

    value: float | None
    #: Jobs that were handed over and never done.
    lost: int = 0
    #: What there is to say of it, parted by semicolons; without a value, why.
    note: str = ""
    #: The machine's speed just before the measurement. See `speed.py`.
    speed: float | None = None


@dataclass(slots=True)
class Figure:
    """All readings of one metric for one system."""

    readings: list[Reading] = field(default_factory=list)

    @property
    def values(self) -> list[float]:
        """The readings that have a value."""
        return [reading.value for reading in self.readings if reading.value is not None]

    @property
    def median(self) -> float | None:
        """The middle value; None where there is none."""
        return statistics.median(self.values) if self.values else None

    @property
    def lost(self) -> int:
        """Jobs lost in all rounds together."""
        return sum(reading.lost for reading in self.readings)

    @property
    def notes(self) -> list[str]:
        """What was noted, each once, in order."""
        return list(dict.fromkeys(note for reading in self.readings for note in reading.note.split("; ") if note))


def spread(values: Sequence[float], digits: int) -> str:
    """Return the median, with the lowest and the highest if there are several."""
    median, lowest, highest = (f"{each(values):,.{digits}f}" for each in (statistics.median, min, max))
    return f"{median} ({lowest} to {highest})" if len(values) > 1 else median


def in_turn[T](things: Sequence[T], turn: int) -> list[T]:
    """Return the order of one round: each begins one further on, so that nobody always runs after the same one."""
    if not things:
        return []
    start = turn % len(things)
    return [*things[start:], *things[:start]]


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the smallest value that so many percent of all do not exceed.

    Raises:
        ValueError: there are no values.
    """
    if not values:
        raise ValueError("There is no percentile of nothing.")
    ordered = sorted(values)
    rank = -(-len(ordered) * percent // 100)  # rounded up: nearest rank
    return ordered[max(int(rank), 1) - 1]
