"""Encrypts the plain values of a job that is older than the `Secret` in its annotation."""
# ruff: noqa: SLF001 -- a name without an underscore on `Secret` would be public

import re
from contextlib import suppress
from typing import Any

import msgspec

from dibs.errors import SecretError
from dibs.model.codec import find_secrets
from dibs.model.keyring import KEYRING
from dibs.model.serialization.decoders import from_json
from dibs.model.serialization.encrypted import FIELD, NOT_A_VALUE, NotEncrypted, is_secret, read_secret

#: A whole JSON string that is a token, with or without the id of its key. The string may be in JSON that is a text.
_QUOTED = r'"(?: |\\[nrt])*(?:([0-9a-f]{8}):)?(gAAAAA[\w-]*=*)(?: |\\[nrt])*\\*"'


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
    restored, misfit = secret._restore()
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
