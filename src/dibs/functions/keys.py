"""Computes the keys of a call. Equal arguments must give equal keys in every process and every version of dibs."""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from dibs.errors import BadArguments, BadOption
from dibs.functions.function import Selector, Signature
from dibs.limit import Limit, Unique
from dibs.model import codec
from dibs.model.keys import MAX_LABEL, PRIVATE, Keys, read_keys, with_keys
from dibs.model.message import Message

_Arguments = tuple[Sequence[Any], Mapping[str, Any]]
#: Stands for a default that has no JSON form, such as a sentinel.
_DEFAULT = {"dibs-default": True}


class KeyRule(msgspec.Struct, frozen=True, kw_only=True):
    """How the calls of one task get their keys."""

    namespace: str
    task: str
    signature: Signature
    is_private: bool
    select_unique: Selector | None = None
    skips: bool = False
    limit: Limit | None = None
    select_by: Selector | None = None
    #: From `using(key=...)`.
    own_key: Any = None

    def with_options(self, unique: Any, limit: object) -> KeyRule:
        """Return the rule for a task's `unique=` and `limit=`, or raise `BadOption`."""
        rule = self
        if unique is not None and unique is not False:
            option = unique if isinstance(unique, Unique) else Unique(unique)
            names = option._parameters  # noqa: SLF001 -- not part of the public interface
            select = self.signature.select_all if names is None else self.signature.select("unique", names)
            rule = replace(rule, select_unique=select, skips=option._skips)  # noqa: SLF001
        if isinstance(limit, Limit):
            by = limit._parameters  # noqa: SLF001
            rule = replace(rule, limit=limit, select_by=self.signature.select("by", by) if by else None)
        elif limit is not None:
            raise BadOption(f'limit={limit!r:.80}: must be one Limit, as in limit=Limit("supplier-api", running=2).')
        return rule

    def with_key(self, key: object) -> KeyRule:
        """Return the rule with a unique key given by hand; None removes an earlier one."""
        try:
            codec.encode(key)
            normal = _Normalizer().convert(key)
        except (BadArguments, RecursionError) as error:
            raise BadOption(f"using(key=...): {codec.one_line(error)}.") from None
        if normal == "":
            raise BadOption("using(key=''): the key is empty.")
        return replace(self, own_key=normal)

    def apply(self, message: Message, given: _Arguments) -> Message:
        """Return a new call's message with its keys."""
        needs_arguments = self.select_by is not None or (self.select_unique is not None and self.own_key is None)
        return self._add(message, Keys(), given, self.signature.decode(message.body) if needs_arguments else given)

    def complete(self, message: Message, decoded: _Arguments) -> Message | None:
        """Return a received message with the keys that its producer left out, or None if it has all.

        Existing keys stay. Otherwise two versions of a task would requeue each other's jobs forever.
        """
        keys = read_keys(message.headers) or Keys()
        if (keys.unique or self.select_unique is None) and (keys.limit or self.limit is None):
            return None
        return self._add(message, replace(keys, is_late=True), decoded, decoded)

    def _add(self, message: Message, keys: Keys, given: _Arguments, decoded: _Arguments) -> Message:
        label = (lambda _: PRIVATE) if self.is_private or message.is_private else _label
        values = None if self.own_key is None else {"key": self.own_key}
        if values is None and self.select_unique is not None and not keys.unique:
            values = _values(self.select_unique, given, decoded)
        if values is not None:
            keys = replace(keys, unique=self._digest(self.task, values), unique_label=label(values), skips=self.skips)
        if self.limit is not None and not keys.limit:
            name, values = self.limit.name, _values(self.select_by, given, decoded) if self.select_by else {}
            by, by_label = self._digest(name, values), label(values) if values else ""
            keys = replace(keys, limit=name, running=self.limit.running, by=by, by_label=by_label)
        return with_keys(message, keys) if keys.unique or keys.limit else message

    def _digest(self, scope: str, values: Mapping[str, Any]) -> str:
        return hashlib.sha256(msgspec.json.encode([self.namespace, scope, *values.values()])).hexdigest()[:32]


def _values(select: Selector, given: _Arguments, decoded: _Arguments) -> dict[str, Any]:
    """Return the arguments as the task receives them. A set counts as given, since it may arrive as a list."""
    values = {}
    for (name, sent), received in zip(select(*given).items(), select(*decoded).values(), strict=True):
        normalizer = _Normalizer()
        try:
            value = normalizer.convert(sent)
            values[name] = value if normalizer.has_set or sent is received else normalizer.convert(received)
        except BadArguments:
            if sent is not received:
                raise
            values[name] = _DEFAULT
        except RecursionError:
            raise BadArguments(f"Parameter {name!r} is nested too deeply to be part of a key.") from None
    return values


def _label(values: Mapping[str, Any]) -> str:
    text = ", ".join(f"{name}={msgspec.json.encode(value).decode()}" for name, value in values.items())
    return text if len(text) <= MAX_LABEL else text[: MAX_LABEL - 1] + "…"


class _Normalizer:
    """Converts a value to JSON values in which dictionaries and sets are sorted."""

    def __init__(self) -> None:
        self.has_set = False

    def convert(self, value: Any) -> Any:
        if type(value) in codec.SCALARS:
            return int(value) if type(value) is float and value.is_integer() else value
        if isinstance(value, set | frozenset):
            self.has_set = True
            return sorted(map(self.convert, value), key=msgspec.json.encode)
        if isinstance(value, list | tuple):
            return list(map(self.convert, value))
        if isinstance(value, dict):
            items = {str(self.convert(key)): item for key, item in value.items() if item is not msgspec.UNSET}
            return {key: self.convert(items[key]) for key in sorted(items)}
        if (fields := _fields(value)) is not None:
            with suppress(BadArguments):  # only the model itself can encode one of its fields
                return self.convert(fields)
        return self.convert(codec.decode(codec.encode(value)))


def _fields(value: Any) -> dict[str, Any] | None:
    """Return the fields of a Struct, a dataclass, an attrs class or a pydantic model."""
    if isinstance(value, type):
        return None
    if isinstance(value, msgspec.Struct):
        config = value.__struct_config__
        return msgspec.structs.asdict(value) | ({config.tag_field: config.tag} if config.tag_field else {})
    if (
        fields := dataclasses.fields(value)
        if dataclasses.is_dataclass(value)
        else getattr(value, "__attrs_attrs__", ())
    ):
        return {field.name: getattr(value, field.name, msgspec.UNSET) for field in fields}
    return dict(cast("Any", value)) if hasattr(type(value), "model_fields") else None
