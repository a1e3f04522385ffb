"""Turns the parts of a key into its digest and label, and reads the parts that are headers.

`prepare` runs before the `on_enqueue` hooks. So a call whose keys or tags name a header carries a draft of them, from
which the app computes them again after the hooks. The draft is removed before the job is stored.
"""

import hashlib
import json
from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec.structs import replace

from dibs.errors import BadArguments
from dibs.functions.costs import CostRule
from dibs.functions.normalizer import Normalizer
from dibs.header import Header
from dibs.model.headers import TAGS
from dibs.model.keyring import KEYRING
from dibs.model.keys import DRAFT, MAX_LABEL, PRIVATE, Keys, read_keys, with_keys
from dibs.model.message import Message
from dibs.model.serialization.encrypted import FERNET_START, has_secret
from dibs.model.tags import make_tags

#: The name and the JSON of each part. The JSON is None for a header, which is read from the message.
Parts = list[tuple[str, str | None]]


class KeyParts(msgspec.Struct, frozen=True):
    """The parts of the keys of one call. None leaves a key as it is."""

    namespace: str
    task: str
    is_private: bool
    unique: Parts | None = None
    by: Parts | None = None
    fair: Parts | None = None
    #: The name of the header that has the cost.
    cost_header: str = ""
    #: The parts of each limit in `Keys.more`.
    more: tuple[KeyParts, ...] = ()

    @property
    def has_headers(self) -> bool:
        """Whether a key or the cost depends on a header."""
        if self.more and any(each.has_headers for each in self.more):
            return True
        is_read = (text is None for parts in (self.unique, self.by, self.fair) for _, text in parts or ())
        return any(is_read) or bool(self.cost_header)

    def refuse_secrets(self, headers: dict[str, Any]) -> None:
        """Raise `BadArguments` if a part has a secret, or the text of its `token`."""
        for parts in (self.unique, self.by, self.fair):
            for name, value in parts or ():
                text = value or str(headers.get(name))
                if FERNET_START in text and (has_secret(text.encode()) or _has_own_token(text)):
                    raise BadArguments(
                        f"Task {self.task}: {name!r} has a secret, so it cannot be part of a key, because equal "
                        "values have different tokens. Make the key from other values, such as an id."
                    )

    def fill(self, keys: Keys, headers: dict[str, Any]) -> Keys:
        """Return the keys with their digests and labels. `keys` must name the limit."""
        if self.unique is not None:
            digest, label = self._describe(self.task, self.unique, headers)
            keys = replace(keys, unique_label=label)
            if digest != keys.unique_base:
                keys = replace(keys, unique=digest, unique_base="")
        if self.by is not None:
            digest, label = self._describe(keys.limit, self.by, headers)
            keys = replace(keys, by=digest, by_label=label if self.by else "")
        if self.fair is not None:
            digest, label = self._describe("", self.fair, headers)  # a value has one turn over all tasks
            keys = replace(keys, fair=digest, fair_label=label)
        return keys

    def finish(self, keys: Keys, headers: dict[str, Any]) -> Keys:
        """Return the keys and costs of all limits as the final headers give them, or raise `BadArguments`."""
        self.refuse_secrets(headers)
        if self.cost_header and keys.limit:
            rule = CostRule(self.task, keys.limit, Header(self.cost_header), keys.max_cost)
            keys = replace(keys, cost=rule.find(headers, (), {}))
        if self.more:
            pairs = zip(self.more, keys.more, strict=False)
            keys = replace(keys, more=tuple(parts.finish(limit, headers) for parts, limit in pairs))
        return self.fill(keys, headers)

    def _describe(self, scope: str, parts: Parts, headers: dict[str, Any]) -> tuple[str, str]:
        texts = [(name, text or to_json(Normalizer().convert(headers.get(name)))) for name, text in parts]
        label = PRIVATE if self.is_private else ", ".join(f"{name}={text}" for name, text in texts)
        shown = label if len(label) <= MAX_LABEL else label[: MAX_LABEL - 1] + "…"
        return _digest(self.namespace, scope, (text for _, text in texts)), shown


def _has_own_token(text: str) -> bool:
    """Only the id of a key tells a token from another program's text."""
    return any(key_id + FERNET_START in text for key_id in KEYRING.ids())


class _Draft(msgspec.Struct, frozen=True):
    keys: KeyParts | None = None
    #: The headers that become tags.
    tags: list[str] = []


def to_json(value: Any) -> str:
    """Return the JSON of a normalized value."""
    return msgspec.json.encode(value).decode()


def limit_key_of(namespace: str, limit: str, label: str) -> str:
    """Return the `Keys.limit_key` that has this label, or "" if the label does not show all its values."""
    texts, rest = [], label
    try:
        while rest:
            rest = rest.partition("=")[2]
            _, end = json.JSONDecoder().raw_decode(rest)
            texts.append(rest[:end])
            rest = rest[end:]
        return Keys(limit=limit, by=_digest(namespace, limit, texts)).limit_key
    except ValueError, RecursionError:
        return ""


def _digest(namespace: str, scope: str, texts: Iterable[str]) -> str:
    array = ",".join([to_json(namespace), to_json(scope), *texts])
    return hashlib.sha256(f"[{array}]".encode()).hexdigest()[:32]


def with_draft(message: Message, **fields: KeyParts | list[str]) -> Message:
    """Add `keys` or `tags` to a call's draft."""
    return replace(
        message, headers={**message.headers, DRAFT: {**message.headers.get(DRAFT, {}), **msgspec.to_builtins(fields)}}
    )


def finish_draft(message: Message) -> Message:
    """Return a call without its draft, and with the keys and tags that its present headers give.

    Raises:
        BadArguments: a tag is over a limit, a key has a secret, or the cost is invalid.
    """
    headers = dict(message.headers)
    draft = msgspec.convert(headers.pop(DRAFT), _Draft)
    if draft.tags:
        headers[TAGS] = make_tags(message.tags | {name: headers.get(name) for name in draft.tags})
    message = replace(message, headers=headers)
    if draft.keys is not None and (keys := read_keys(headers)) is not None:
        return with_keys(message, draft.keys.finish(keys, headers))
    return message
