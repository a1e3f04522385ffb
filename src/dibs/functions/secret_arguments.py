"""Checks the secrets of a new call, and encrypts the plain values of a job that is older than its annotation."""
# ruff: noqa: SLF001 -- a name without an underscore on `Secret` would be public

import re
from contextlib import suppress
from typing import Any

import msgspec

from dibs.errors import BadArguments, SecretError
from dibs.functions.annotation_parts import uses_pydantic
from dibs.functions.secret_types import describe_changes, restore
from dibs.functions.unions import describe_rival
from dibs.model.codec import find_secrets
from dibs.model.keyring import KEYRING
from dibs.model.serialization.decoders import from_json
from dibs.model.serialization.encrypted import (
    ANNOTATE,
    FIELD,
    NOT_A_VALUE,
    Encrypted,
    NotEncrypted,
    is_secret,
    read_secret,
)
from dibs.model.serialization.pydantic_bytes import USE_BASE64, describe_misread
from dibs.text import notices

#: A whole JSON string that is a token, with or without the id of its key. The string may be in JSON that is a text.
_QUOTED = r'"(?: |\\[nrt])*(?:([0-9a-f]{8}):)?(gAAAAA[\w-]*=*)(?: |\\[nrt])*\\*"'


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


def describe_secrets(sent: Any, received: Any) -> str | None:
    """Describe the first secret of a result whose value changes, or raise `SecretError`."""
    given = {secret._token: secret for secret in find_secrets(sent)}
    for secret in find_secrets(received):
        if change := _compare(KEYRING.decrypt(secret._token), given.get(secret._token, secret), secret._hint)[1]:
            return f"in its secret, {change}"
    return None


def _compare(data: bytes, given: Encrypted, hint: Any) -> tuple[str, str | None]:
    """Return why a value does not fit, and how it changes. The caller's frame must not have the plain text."""
    received, misfit = restore(data, hint)
    if misfit or given._hint == hint:
        return misfit, given._changes or None
    own = restore(data, given._hint)[0]
    if uses_pydantic(hint) and describe_misread(own, received):
        return f"has bytes that would arrive changed. {USE_BASE64}", None
    if given._changes:  # a more exact annotation may prevent them
        if own == received:
            return "", given._changes
        return "", describe_rival("value", hint, received, data, counts_ties=True) if uses_pydantic(hint) else None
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
    restored, misfit = restore(data, secret._hint)
    for key_id, token in re.findall(_QUOTED, data.decode()):
        is_inner_secret = any(inner._token == f"{key_id}:{token}" for inner in find_secrets(restored))
        if not is_inner_secret and _is_own_token(key_id, token):
            raise ValueError(NOT_A_VALUE)
    if misfit:
        raise ValueError(f"its value {misfit}")
    return secret


def _is_own_token(key_id: str, token: str) -> bool:
    """Only a key tells a token from another program's text."""
    for each in KEYRING.ids():
        with suppress(SecretError):
            if each == key_id or KEYRING.decrypt(f"{each}:{token}"):
                return True
    return False
