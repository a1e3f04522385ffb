"""Gives equal values one JSON form, in every process and every version of dibs, so that they can be keys."""

import math
import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.model import codec
lazy from dibs.model.serialization.records import layout_of
lazy from dibs.model.serialization.value_paths import walk

_SURROGATE = re.compile("[\ud800-\udfff]")


class Normalizer:
    """Converts a value to JSON values in which dictionaries and sets are sorted.

    `is_named` selects the classes whose name is part of the form, so that `Buy(7)` differs from `Sell(7)`.
    """

    def __init__(self, is_named: Callable[[type], bool] = lambda _: False) -> None:
        self._is_named = is_named
        self.has_set = False
        self._is_basic = True

    def convert(self, value: Any) -> Any:
        """Return the value's form, or raise `BadArguments`.

        A model with a field that is not basic, such as a URL, has the form of its own JSON, as in stored keys.
        """
        self._is_basic = True
        try:
            return self._convert(value)
        except BadArguments:
            self._is_basic = False
        return self._convert(value)

    def _convert(self, value: Any) -> Any:
        if type(value) in codec.SCALARS:
            if type(value) is float and not math.isfinite(value):  # JSON has only null for them
                return {"float": repr(value)}
            if type(value) is str and not value.isascii() and _SURROGATE.search(value):  # UTF-8 lacks them
                return {"text": ascii(value)}
            return int(value) if type(value) is float and value.is_integer() else value
        if isinstance(value, set | frozenset):
            self.has_set = True
            return sorted(map(self._convert, value), key=msgspec.json.encode)
        if isinstance(value, frozendict | deque) and any(isinstance(part, set | frozenset) for part in walk(value)):
            value = dict(value) if isinstance(value, frozendict) else list(value)  # its JSON has this process's order
        if isinstance(value, list | tuple):
            return list(map(self._convert, value))
        if isinstance(value, dict):
            items = {str(self._convert(key)): item for key, item in value.items() if item is not msgspec.UNSET}
            return {key: self._convert(items[key]) for key in sorted(items)}
        if (fields := _fields(value)) is not None:
            with suppress(BadArguments):  # only the model itself can encode one of its fields
                return self._convert({type(value).__name__: fields} if self._is_named(type(value)) else fields)
        if hasattr(value, "get_secret_value") and not self._is_basic:
            raise BadArguments(f"A {type(value).__name__} cannot be part of a key. Name the other parameters.")
        return self._convert(codec.decode(codec.encode(value, is_basic=self._is_basic, is_exact=True)))


def _fields(value: Any) -> dict[str, Any] | None:
    """Return the fields of a Struct, a dataclass, an attrs class or a pydantic model."""
    kind: Any = type(value)
    if (layout := layout_of(kind)) is None:
        return None
    fields = {name: layout.read([value], name)[0] for name in layout.defaults}
    if layout.tag is not None:
        fields[kind.__struct_config__.tag_field] = layout.tag
    return fields | (value.model_extra or {}) if layout.is_model else fields
