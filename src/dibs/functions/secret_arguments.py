"""Checks the secrets of a new call, and encrypts the plain values of a job that is older than its annotation."""
# ruff: noqa: SLF001 -- a name without an underscore on `Secret` would be public

from __future__ import annotations

from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.functions.secret_types import describe_changes, restore
from dibs.model.codec import find_secrets
from dibs.model.keyring import KEYRING
from dibs.model.serialization.decoders import from_json
from dibs.model.serialization.encrypted import ANNOTATE, FIELD, Encrypted, NotEncrypted, is_secret, read_secret
from dibs.text import notices


def check_secrets(parameter: str, sent: Any, received: Any) -> None:
    """Check that each secret arrives as one, and that its value fits. `parameter` begins the messages.

    Raises:
        BadArguments: it does not.
        SecretError: a secret cannot be decrypted.
    """
    given = {secret._token: secret for secret in find_secrets(sent)}
    arriving = find_secrets(received)
    if given.keys() - {secret._token for secret in arriving}:
        raise BadArguments(f"{parameter}: {ANNOTATE}")
    for secret in arriving:
        misfit, change = _compare(KEYRING.decrypt(secret._token), given.get(secret._token, secret), secret._hint)
        if misfit:
            raise BadArguments(f"{parameter}: its secret {misfit}.")
        if change:
            notices.warn(f"{parameter}: in its secret, {change}")


def _compare(data: bytes, given: Encrypted, hint: Any) -> tuple[str, str | None]:
    """Return why a value does not fit, and how it changes. The caller's frame must not have the plain text."""
    received, misfit = restore(data, hint)
    if misfit or given._hint == hint:
        return misfit, given._changes
    own = restore(data, given._hint)[0]
    if given._changes:  # a more exact annotation may prevent them
        return "", given._changes if own == received else None
    return "", None if given._hint is Any else describe_changes(own, received, hint)


def decode_encrypting(hint: Any, data: bytes | msgspec.Raw) -> Any:
    """Decode JSON, and encrypt each plain value whose annotation is `Secret`. It may raise anything."""
    return msgspec.json.decode(data, type=hint, dec_hook=_from_stored_json)


def _from_stored_json(kind: type, value: Any) -> Any:
    try:
        return from_json(kind, value)
    except NotEncrypted:
        if not is_secret(kind):
            raise
    data = msgspec.json.encode(value)
    secret = read_secret(kind, {FIELD: KEYRING.first().encrypt(data)})
    if misfit := restore(data, secret._hint)[1]:
        raise ValueError(f"its value {misfit}")
    return secret
