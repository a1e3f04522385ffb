"""Paths and IP addresses, which msgspec does not know. They travel as text, and an annotation restores them."""

import abc
import os
import sys
import typing
from contextlib import suppress
from typing import Any, ClassVar
lazy from pathlib import Path

#: By name, because importing them is slow, and a program that has such a value has imported them already.
_CLASSES = {
    "pathlib": ("PurePath",),
    "ipaddress": ("IPv4Address", "IPv6Address", "IPv4Network", "IPv6Network"),
}


class OneOf(abc.ABC):  # its members are registered, so that msgspec accepts their instances
    """Stands in for a union such as `IPv4Address | IPv6Address`: msgspec allows one unknown class in a union."""

    members: ClassVar[list[Any]]


def is_textual(kind: Any) -> bool:
    """Tell whether values of this class or annotation are paths or IP addresses."""
    if (typing.get_origin(kind) or kind) is os.PathLike:
        return True
    bases = [getattr(sys.modules.get(module), name, None) for module, names in _CLASSES.items() for name in names]
    return isinstance(kind, type) and any(base in kind.__mro__ for base in (OneOf, *bases))


def parse(kind: Any, text: Any) -> Any:
    """Return the value of a textual `kind`. Of a union, the first member that accepts the text is used."""
    if not isinstance(text, str):
        raise TypeError(f"Expected `str`, got `{type(text).__name__}`")
    if (typing.get_origin(kind) or kind) is os.PathLike:
        return Path(text)
    if OneOf in kind.__mro__:
        for member in kind.members[:-1]:
            with suppress(ValueError):
                return parse(member, text)
        return parse(kind.members[-1], text)
    try:
        return kind(text)
    except ValueError:
        raise ValueError(f"Invalid {kind.__name__}") from None  # the original message shows the argument


def merge_members(parts: list[Any]) -> list[Any]:
    """Return the members of a union with `OneOf` for its textual classes. With `str` among them, text stays text."""
    members: list[Any] = [str] * (str in parts) + [part for part in parts if is_textual(part)]
    if len(members) <= 1:
        return parts
    merged: Any = abc.ABCMeta("OneOf", (OneOf,), {"members": members})
    for member in members:
        merged.register(getattr(member, "__origin__", member))
    return [merged, *(part for part in parts if part not in members)]
