"""NumPy's scalars as Python's, and back. It never imports NumPy: a program that has such a value has done so."""

import sys
from typing import Any


def is_numpy_scalar(kind: object) -> bool:
    """Tell whether this is a class such as `numpy.float32`."""
    generic = getattr(sys.modules.get("numpy"), "generic", None)
    return generic is not None and generic in getattr(kind, "__mro__", ())


def from_numpy(value: Any) -> Any:
    """Return the Python value that equals a NumPy scalar. Any other value, or one without an equal, is unchanged."""
    if not is_numpy_scalar(type(value)):
        return value
    kind = value.dtype.kind
    if kind == "f":  # `item` leaves a long double as it is
        return float(value)
    if kind in "mM" and not value.dtype.str.endswith(("m8[Y]", "m8[M]")):  # years and months have no fixed length
        # `item` returns an int for a unit that `datetime` lacks, such as nanoseconds, and None for NaT.
        for candidate in (value, value.astype(f"{kind}8[us]")):
            if not isinstance(builtin := candidate.item(), int | None) and candidate == value:
                return builtin
    return value.item() if kind in "biuSU" else value


def to_numpy(kind: Any, value: object) -> Any:
    """Return a JSON value as a NumPy scalar of this class, or raise `TypeError` if it does not fit."""
    numpy = sys.modules["numpy"]
    for family, default, accepted in (
        (numpy.bool_, numpy.bool_, (bool,)),
        (numpy.integer, numpy.int64, (int,)),
        (numpy.floating, numpy.float64, (int, float)),
        (numpy.str_, numpy.str_, (str,)),
    ):
        if type(value) in accepted and issubclass(default, kind):  # also an abstract class such as `numpy.number`
            return default(value)
        if type(value) in accepted and issubclass(kind, family) and kind is not numpy.timedelta64:
            return kind(value)
    raise TypeError(f"Expected `numpy.{kind.__name__}`, got `{type(value).__name__}`")
