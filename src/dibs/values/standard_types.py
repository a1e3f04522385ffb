"""Python's own types, which arrive without an annotation. A fix names them as these tables do."""

import base64
import datetime as dt
import enum
import ipaddress
import pathlib
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, MappingView
from decimal import Decimal
from fractions import Fraction
from functools import partial
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec

from dibs.model import codec
from dibs.model.serialization.conversions import advise_on_form, is_lazy_text
from dibs.model.serialization.numpy_scalars import from_numpy
from dibs.values.refusals import Refusal


class Leaf(NamedTuple):
    """A type without parts."""

    name: str
    #: Returns a JSON value that tells all values of the type apart, except by their zone.
    write: Callable[[Any], Any]
    #: Takes that, and usually also the value's plain JSON.
    read: Callable[[Any], Any]


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


#: datetime, date and time by name. freezegun replaces the first two with subclasses in every variable of a module.
TIMES: dict[str, Any] = {
    name: next(base for base in getattr(dt, name).__mro__ if base.__module__ == "datetime")
    for name in ("datetime", "date", "time")
}
_ADDRESSES = [getattr(ipaddress, f"IPv{n}{kind}") for n in "46" for kind in ("Address", "Network", "Interface")]
_TEXTUAL: tuple[Any, ...] = (
    complex,
    Decimal,
    Fraction,
    uuid.UUID,
    pathlib.PurePosixPath,
    pathlib.PureWindowsPath,
    *_ADDRESSES,
)
LEAVES: dict[Any, Leaf] = {
    **{kind: Leaf(kind.__name__, kind.__str__, kind) for kind in _TEXTUAL},
    **{kind: Leaf(kind.__name__, kind.isoformat, kind.fromisoformat) for kind in TIMES.values()},
    type(pathlib.Path()): Leaf("Path", str, pathlib.Path),
    dt.timedelta: Leaf("timedelta", msgspec.to_builtins, partial(msgspec.convert, type=dt.timedelta)),
    bytes: Leaf("bytes", _base64, base64.b64decode),
    bytearray: Leaf("bytearray", _base64, lambda text: bytearray(base64.b64decode(text))),
    range: Leaf("range", lambda each: [each.start, each.stop, each.step], lambda parts: range(*parts)),
    int: Leaf("int", int.__int__, int),
    float: Leaf("float", float.__repr__, float),
}
#: A text with half of a surrogate pair, which UTF-8 lacks.
SURROGATES = Leaf(
    "surrogates",
    lambda text: _base64(text.encode(errors="surrogatepass")),
    lambda text: base64.b64decode(text).decode(errors="surrogatepass"),
)
SEQUENCES: frozenset[Any] = frozenset((list, tuple, set, frozenset, deque))
MAPPINGS: frozenset[Any] = frozenset((dict, frozendict, OrderedDict, Counter, defaultdict))
CONTAINERS = {kind.__name__: kind for kind in SEQUENCES | MAPPINGS}
#: The views of a dict, each with a function that makes one with these items.
VIEWS: dict[str, Callable[[Any], Any]] = {
    "dict_keys": lambda items: dict.fromkeys(items).keys(),
    "dict_values": lambda items: dict(enumerate(items)).values(),
    "dict_items": lambda items: dict(items).items(),
}
#: The modules of Django's `SafeString`, and of the times in a test with freezegun.
_OF_STAND_INS = ("django.utils.safestring", "freezegun.api")
_FACTORIES = CONTAINERS | {kind.__name__: kind for kind in (int, float, str, bool, Decimal)}


def option_of(container: Any) -> int | str | None:
    """Return the `maxlen` of a deque or the name of a defaultdict's factory, or else None."""
    if (factory := getattr(container, "default_factory", None)) is None:
        return getattr(container, "maxlen", None)
    name: str = getattr(factory, "__name__", "")
    if _FACTORIES.get(name) is not factory:
        cause = "the factory of this defaultdict is not a type such as list or int. Convert it with dict()"
        raise Refusal(cause, container)
    return name


def make_container(kind: Any, content: Any, option: Any = None) -> Any:
    """Return a container with these items, or with the entries of this mapping. See `option_of`."""
    if kind is defaultdict:
        return defaultdict(option and _FACTORIES[option], content)
    return deque(content, option) if kind is deque else kind(content)


def refill(container: Any, content: Any) -> Any:
    """Return a container like this one with other content."""
    kind = type(container)
    if kind is defaultdict:
        return defaultdict(container.default_factory, content)
    return content if type(content) is kind else make_container(kind, content, getattr(container, "maxlen", None))


def is_same_kind(first: Any, second: Any) -> bool:
    """Tell whether two containers differ at most in their content."""
    factories = [getattr(each, "default_factory", getattr(each, "maxlen", None)) for each in (first, second)]
    own, other = (getattr(each, "__code__", each) for each in factories)  # a class may make its own lambda
    return type(first) is type(second) and own == other


def zone_of(moment: dt.datetime | dt.time) -> tuple[str | None, int]:
    """Return what the text of a time lacks: the name of its zone, and its `fold`."""
    zone = moment.tzinfo
    if zone is None:
        return None, moment.fold
    if isinstance(zone, ZoneInfo) and zone.key:
        return zone.key, moment.fold
    if zone.utcoffset(None) is None:
        name = type(zone).__module__.partition(".")[0]
        raise Refusal(f"its time zone is from {name}. Convert it with .astimezone(ZoneInfo(...))", moment)
    return None, 0


def with_zone(moment: Any, name: str | None, fold: int) -> Any:
    """Undo `zone_of`."""
    return moment.replace(tzinfo=ZoneInfo(name) if name else moment.tzinfo, fold=fold)


def is_stand_in(value: Any) -> bool:
    """Tell whether a value always arrives as `as_standard` returns it, as a NumPy scalar or a lazy text does."""
    return from_numpy(value) is not value or is_lazy_text(value) or type(value).__module__ in _OF_STAND_INS


def as_standard(value: Any) -> Any:  # noqa: PLR0911 -- one case per kind of base
    """Return an object of a subclass, a view or a stand-in as the standard type. Other values are unchanged."""
    kind = type(value)
    base: Any = next((each for each in kind.__mro__ if each in _BASES), None)
    if base is kind or issubclass(kind, enum.Enum):
        return value
    if advice := advise_on_form(kind):
        raise Refusal(advice.removesuffix("."), value)
    if (builtin := from_numpy(value)) is not value:
        return builtin
    if base is TIMES["datetime"]:
        if (moment := base.combine(value, base.timetz(value))) != value:
            raise Refusal(f"this {kind.__name__} is more exact than a datetime. Round it to microseconds", value)
        return moment
    if base is TIMES["time"]:
        return TIMES["datetime"].combine(dt.date.min, value).timetz()
    if base in SEQUENCES or base in MAPPINGS:
        return make_container(base, dict(value.items()) if base in MAPPINGS else value, option_of(value))
    if base is dt.timedelta:
        if (duration := base.__pos__(value)) != value:
            raise Refusal(f"this {kind.__name__} is more exact than a timedelta. Round it to microseconds", value)
        return duration
    if base in LEAVES:
        return LEAVES[base].read(LEAVES[base].write(value))
    if kind is memoryview:
        return bytes(value)
    return codec.to_json(value) if base or isinstance(value, MappingView) or is_lazy_text(value) else value


_BASES = {*LEAVES, *SEQUENCES, *MAPPINGS, *codec.SCALARS}
