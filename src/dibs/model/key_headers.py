"""Which headers tell unique calls apart, as `app.header` declares it. No I/O.

The task makes a key from the arguments, and `KeyHeaders.apply` adds the app's headers to it. That needs no user code,
so a supervisor does it for calls from SQL and for stored schedules. A producer refuses an undeclared header. A job
that has one anyway keeps its key, and is never merged.
"""

import sys
from collections.abc import Collection, Mapping
from typing import Any
lazy import hashlib
lazy import json

import msgspec
from msgspec.structs import replace

from dibs.errors import BadOption
from dibs.model.headers import FLOW, OF_DJANGO_CALL, PREFIX
from dibs.model.keys import Keys, read_keys, with_keys
from dibs.model.message import Message

#: The headers that differ from call to call by design, in lower case: those of dibs, and those of tracing.
_INCIDENTAL = frozenset({
    *(*OF_DJANGO_CALL, "traceparent", "tracestate", "baggage", "sentry-trace", "b3", "uber-trace-id", "newrelic"),
    *("x-amzn-trace-id", "x-cloud-trace-context", "elastic-apm-traceparent"),
})  # fmt: skip
_INCIDENTAL_PREFIXES = ("x-b3-", "uberctx-", "x-datadog-", "ot-tracer-", "ot-baggage-")


class KeyHeaders(msgspec.Struct, frozen=True, omit_defaults=True):
    """The headers that the unique calls of one task may have."""

    #: The app's declarations: whether each header is part of the key.
    declared: dict[str, bool] = {}
    #: Those that the task's `unique=` names. The task's key has them, and one from `using(key=...)` gets them.
    named: tuple[str, ...] = ()

    def find_undeclared(self, headers: Mapping[str, Any]) -> list[str]:
        """Return the headers that may or may not tell calls apart."""
        found = [
            name for name in headers if not (name in self.declared or name in self.named or _is_incidental(name))
        ]
        return found and [name for name in found if name not in _propagated()]

    def check(self, call: Message) -> None:
        """Raise `BadOption` if a call is unique and has an undeclared header."""
        if (names := self.find_undeclared(call.headers)) and (read_keys(call.headers) or Keys()).unique:
            raise BadOption(
                f"This call of task {call.task} is unique, and the app does not say whether its header {names[0]!r} "
                f"tells calls apart. If it changes the result, as a tenant does, add app.header({names[0]!r}, "
                "in_unique_key=True) where you create the app. If calls that differ in it are duplicates, as with a "
                f"request id, add app.header({names[0]!r}, in_unique_key=False)."
            )

    def apply(self, keys: Keys, headers: Mapping[str, Any]) -> Keys:
        """Return the keys of a job with these headers. An earlier result of this function is replaced.

        A missing header counts as None, and changes the key too. Otherwise a call without a tenant could be merged
        into a tenant's job that was stored before the declaration.
        """
        if not keys.unique:
            return keys
        is_unclear = bool(self.find_undeclared(headers))
        keys = replace(keys, is_member=is_unclear or FLOW in headers)
        if is_unclear and keys.unique_base:  # its producer has declared more
            return keys
        base, named = keys.unique_base or keys.unique, dict.fromkeys(self.named, keys.has_own_key)
        parts = named | self.declared if keys.has_own_key else self.declared | named
        names = [name for name, is_part in parts.items() if is_part]
        if not names:
            return replace(keys, unique=base, unique_base="")
        return replace(keys, unique=_digest(base, {name: headers.get(name) for name in names}), unique_base=base)

    def apply_to(self, call: Message) -> Message:
        """Do as `apply` for the keys of a message."""
        if not (self.declared or self.named) or (keys := read_keys(call.headers)) is None:
            return call
        return with_keys(call, self.apply(keys, call.headers))

    def for_supervisor(self) -> KeyHeaders:
        """Declare the headers of OpenTelemetry's propagators too, which only the app's own process knows."""
        tracing = {name: False for name in _propagated() if not _is_incidental(name)}
        return replace(self, declared=tracing | self.declared)


def _is_incidental(name: str) -> bool:
    lower = name.lower()
    return name.startswith(PREFIX) or lower.startswith(_INCIDENTAL_PREFIXES) or lower in _INCIDENTAL


def _propagated() -> Collection[str]:
    propagate = sys.modules.get("opentelemetry.propagate")
    return () if propagate is None else propagate.get_global_textmap().fields


def _digest(base: str, values: dict[str, Any]) -> str:
    text = json.dumps([base, values], sort_keys=True, default=repr)  # another program's header may be binary
    return hashlib.sha256(text.encode()).hexdigest()[:32]
