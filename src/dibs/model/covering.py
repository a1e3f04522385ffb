"""The keys that a job keeps after it has fanned out, with `covers_children=True`. No I/O.

The executor moves them from `dibs-keys` to `dibs-covers`. A broker counts the job as a running holder of these keys
exactly while it is pending, so there is no lock to release. Version 0.3.0 ignores the header.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from dibs.errors import MessageTooLarge
from dibs.model.keys import KEYS, Keys, read_keys, to_header
from dibs.model.message import Message

COVERS = "dibs-covers"
#: A short digest of each key that a job's ancestors keep, separated by spaces.
_ANCESTRY = "dibs-ancestor-keys"
#: The most keys in that header. All headers of a job must fit one AMQP frame.
MOST_KEYS = 1000


def covered_keys(headers: Mapping[str, Any]) -> Keys | None:
    """Return the unique key, the limit or both, which a job holds while it is pending, as they were in its run."""
    return read_keys({KEYS: headers[COVERS]}) if COVERS in headers else None


def cover(headers: Mapping[str, Any], *, unique: bool, limit: bool) -> dict[str, Any]:
    """Return the headers of a job that fans out, and keeps the chosen keys."""
    rest = {name: value for name, value in headers.items() if name not in (KEYS, COVERS)}
    keys = replace(read_keys(headers) or Keys(), fair="", fair_label="", queues=())
    if not unique:
        keys = Keys(by=keys.by, by_label=keys.by_label).with_limit(keys.limit, keys.own_terms)
    if not limit:
        keys = keys.without_limit()
    return rest | {COVERS: to_header(keys)} if keys.is_gated else rest


def ancestry_below(headers: Mapping[str, Any]) -> dict[str, str]:
    """Return the header for the children of a job that has fanned out, if it or one of its ancestors keeps a key.

    Raises:
        MessageTooLarge: they keep too many.
    """
    digests = _read_ancestry(headers).split()
    if (keys := covered_keys(headers)) is not None:
        digests += [_digest(key) for key in (keys.unique, keys.limit_key) if key]
    if len(digests) > MOST_KEYS:
        raise MessageTooLarge(
            f"The job and its ancestors would keep more than {MOST_KEYS:,} keys for their children. Use "
            "covers_children=True only in the outer task; its keys cover all levels."
        )
    return {_ANCESTRY: " ".join(digests)} if digests else {}


def find_deadlock(message: Message) -> str:
    """Return an error text if a job needs a key that one of its ancestors keeps, or else ""."""
    ancestry = _read_ancestry(message.headers)
    if not ancestry or (keys := read_keys(message.headers)) is None:
        return ""
    for key, name in ((keys.unique, "unique key"), (keys.limit_key, f"key of limit {keys.limit!r}")):
        if key and _digest(key) in ancestry:
            return (
                f"A child of task {message.task} needs the same {name} as a job that waits for it. That job keeps "
                "the key because of covers_children=True, so the child could wait forever. Give the child another "
                "key, or set covers_children=False."
            )
    return ""


def _read_ancestry(headers: Mapping[str, Any]) -> str:
    ancestry = headers.get(_ANCESTRY)
    return ancestry if isinstance(ancestry, str) else ""


def _digest(key: str) -> str:
    import hashlib  # noqa: PLC0415 -- a broker does not need it

    return hashlib.sha256(key.encode()).hexdigest()[:16]
