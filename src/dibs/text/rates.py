"""Formats the rate of a limit for the command line, the dashboard and `dibs doctor`."""

from dibs.text.escaping import amount

_DAY_MS = 86_400_000
#: In ms, the longest first.
_UNITS = (("day", _DAY_MS), ("hour", 3_600_000), ("minute", 60_000), ("second", 1000))


def format_period(per: int | None) -> str:
    """Return the words that follow "per", as in "hour" or "90 seconds". `per` is in ms, or None if it is unknown."""
    if per is None:
        return "period"
    unit, size = next(((unit, size) for unit, size in _UNITS if per % size == 0), _UNITS[-1])
    return unit if per == size else f"{amount(per / size)} {unit}s"


def format_rate(rate: float, per: int | None, *, has_costs: bool = False) -> str:
    """Return a rate, as in "5,000 per hour". Less than one start per period is shown in a longer period."""
    if has_costs:
        return f"{amount(rate)} units per {format_period(per)}"
    if per is None or not 0 < rate < 1:
        return f"{amount(rate)} per {format_period(per)}"
    for unit, size in reversed(_UNITS):
        if (starts := round(rate * size / per, 6)) >= 1:
            return f"{amount(starts)} per {unit}"
    return f"1 per {amount(per / rate / _DAY_MS)} days"
