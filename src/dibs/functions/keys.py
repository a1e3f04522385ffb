"""Computes the keys of a call. Equal arguments must give equal keys in every process and every version of dibs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from dibs.errors import BadArguments, BadOption
from dibs.functions.function import Selector, Signature
from dibs.functions.key_parts import KeyParts, Parts, to_json, with_draft
from dibs.functions.normalizer import Normalizer
from dibs.header import Header, name_of
from dibs.limit import Limit, Sources, Unique, check_names
from dibs.model import codec
from dibs.model.headers import SCHEDULE
from dibs.model.keys import MAX_KEY_BYTES, Keys, Terms, read_keys, with_keys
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
    #: In ms, as in `Keys`.
    debounce: int = 0
    max_wait: int = 0
    limit: Limit | None = None
    select_by: Selector | None = None
    select_fair: Selector | None = None
    #: From `using(key=...)`.
    own_key: Any = None

    def with_options(self, unique: Any, limit: object, fair: object) -> KeyRule:
        """Return the rule for a task's `unique=`, `limit=` and `fair=`, or raise `BadOption`."""
        rule = self
        if unique is not None and unique is not False:
            option = unique if isinstance(unique, Unique) else Unique(unique)
            names = option._parameters  # noqa: SLF001 -- not part of the public interface
            select = self.signature.select_all if names is None else self._select("unique", names)
            rule = replace(rule, select_unique=select, skips=option._skips)  # noqa: SLF001
            rule = replace(rule, debounce=option._debounce, max_wait=option._max_wait)  # noqa: SLF001
        if isinstance(limit, Limit):
            by = limit._parameters  # noqa: SLF001
            rule = replace(rule, limit=limit, select_by=self._select("by", by) if by else None)
        elif limit is not None:
            raise BadOption(f'limit={limit!r:.80}: must be one Limit, as in limit=Limit("supplier-api", running=2).')
        if rule.select_unique is not None:
            rule._refuse_order("unique=")  # noqa: SLF001 -- of this class
        if fair is not None:
            rule = replace(rule, select_fair=self._select("fair", check_names("fair=", fair)))
        return rule

    @property
    def terms(self) -> Terms | None:
        """The terms of the limit, if there is one."""
        return None if self.limit is None else self.limit._terms  # noqa: SLF001

    def with_key(self, key: object) -> KeyRule:
        """Return the rule with a unique key given by hand; None removes an earlier one."""
        try:
            if (size := len(codec.encode(key))) > MAX_KEY_BYTES:
                raise BadOption(f"using(key=...): the key has {size:,} bytes; the limit is {MAX_KEY_BYTES:,}.")
            normal = Normalizer().convert(key)
        except (BadArguments, RecursionError) as error:
            raise BadOption(f"using(key=...): {codec.one_line(error)}.") from None
        if normal == "":
            raise BadOption("using(key=''): the key is empty.")
        if normal is not None:
            self._refuse_order("using(key=...)")
        return replace(self, own_key=normal)

    def apply(self, message: Message, given: _Arguments, decoded: _Arguments | None = None) -> Message:
        """Return a new call's message with its keys. A call with placeholders needs `decoded`."""
        needs_arguments = self.select_by or self.select_fair or (self.select_unique and self.own_key is None)
        if decoded is None:
            decoded = self.signature.decode(message.body) if needs_arguments else given
        parts = self._find_parts(message, Keys(), given, decoded)
        message = self._add(message, Keys(), parts)
        return with_draft(message, keys=parts) if parts.has_headers else message

    def complete(self, message: Message, decoded: _Arguments) -> Message | None:
        """Return a received message with the keys that its producer left out, or None if it has all.

        Existing keys stay. Otherwise two versions of a task would requeue each other's jobs forever.
        """
        keys = read_keys(message.headers) or Keys()
        if (
            (keys.unique or self.select_unique is None)
            and (keys.limit or self.limit is None)
            and (keys.fair or self.select_fair is None)
        ):
            return None
        return self._add(
            message,
            replace(keys, is_late=SCHEDULE not in message.headers),
            self._find_parts(message, keys, decoded, decoded),
        )

    def _refuse_order(self, option: str) -> None:
        if self.limit is not None and self.terms is not None and self.terms.is_ordered:
            raise BadOption(
                f"Task {self.task}: {option} contradicts ordered=True of limit {self.limit.name!r}, because a "
                "merged call would lose its place in the order. Remove one of them."
            )

    def _select(self, option: str, sources: Sources) -> Selector:
        """Return a selector in whose result each header stands for itself."""
        try:
            select = self.signature.select(option, [each for each in sources if isinstance(each, str)])
        except BadOption as error:
            by_hand = " For a key of your own, such as a field of an argument, call using(key=...)."
            raise BadOption(
                f'{error} Header("name") names a header.{by_hand if option == "unique" else ""}'
            ) from None
        if all(isinstance(each, str) for each in sources):
            return select

        def select_with_headers(args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
            values = select(args, kwargs)
            return dict((each, values[each]) if isinstance(each, str) else (repr(each), each) for each in sources)

        return select_with_headers

    def _find_parts(self, message: Message, keys: Keys, given: _Arguments, decoded: _Arguments) -> KeyParts:
        """Return the parts of those keys that `keys` lacks."""
        unique: Parts | None = None if self.own_key is None else [("key", to_json(self.own_key))]
        if unique is None and self.select_unique is not None and not keys.unique:
            unique = _parts(self.select_unique, given, decoded)
        by = None
        if self.limit is not None and not keys.limit:
            by = _parts(self.select_by, given, decoded) if self.select_by else []
        fair = _parts(self.select_fair, given, decoded) if self.select_fair and not keys.fair else None
        return KeyParts(self.namespace, self.task, self.is_private or message.is_private, unique, by, fair)

    def _add(self, message: Message, keys: Keys, parts: KeyParts) -> Message:
        if parts.unique is not None:
            keys = replace(keys, skips=self.skips, debounce=self.debounce, max_wait=self.max_wait)
        if parts.by is not None and self.limit is not None:
            keys = keys.with_limit(self.limit.name, self.limit._terms)  # noqa: SLF001
        keys = parts.fill(keys, message.headers)
        return with_keys(message, keys) if keys.is_gated else message


def _parts(select: Selector, given: _Arguments, decoded: _Arguments) -> Parts:
    """Return the arguments as the task receives them. A set counts as given, since it may arrive as a list."""
    parts: Parts = []
    for (name, sent), received in zip(select(*given).items(), select(*decoded).values(), strict=True):
        if isinstance(sent, Header) and name == repr(sent):
            parts.append((name_of(sent), None))
            continue
        normalizer = Normalizer()
        try:
            value = normalizer.convert(sent)
            parts.append(
                (name, to_json(value if normalizer.has_set or sent is received else normalizer.convert(received)))
            )
        except BadArguments:
            if sent is not received:
                raise
            parts.append((name, to_json(_DEFAULT)))
        except RecursionError:
            raise BadArguments(f"Parameter {name!r} is nested too deeply to be part of a key.") from None
    return parts
