"""The keys of `Secret` in this process, and the encryption with them. The first key encrypts, and all decrypt.

Error reports such as Sentry's show the variables of each frame. So a frame that raises has no key and no plain text.
"""

import functools
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
lazy import base64
lazy import hashlib

lazy from cryptography.fernet import Fernet, InvalidToken

from dibs.errors import SecretError
from dibs.text.escaping import trimmed
lazy from dibs.text.commands import install_command

VARIABLE = "DIBS_SECRET_KEYS"

_MAKE_KEY = 'python -c "import base64, os; print(base64.urlsafe_b64encode(os.urandom(32)).decode())"'
_INVALID = f"is invalid. A key is a text of 44 characters: 32 random bytes in base64. To make one: {_MAKE_KEY}"
_IN_LIST = "starts like a JSON list. Remove the brackets, and separate the keys with commas, as in KEY1,KEY2."
#: 32 bytes in either alphabet of base64. Quotes may remain from an `.env` file, and `b'` from printed bytes.
_KEY = r"""(?:b'|["'‘“]*)([A-Za-z0-9_+/-]{43})=?["'’”]*"""


class _Key:
    """A key, whose `repr` does not show it."""

    def __init__(self, material: bytes) -> None:
        self._text = base64.urlsafe_b64encode(material)
        self.id = hashlib.sha256(self._text).hexdigest()[:8]

    def encrypt(self, data: bytes) -> str:
        """Return the token of `data`, with this key's id."""
        return f"{self.id}:{_import_cipher()[0](self._text).encrypt(data).decode()}"

    def decrypt(self, token: str) -> bytes:
        """Return the data in a token of Fernet, or raise `SecretError`. Some libraries leave out its padding."""
        cipher, invalid = _import_cipher()
        with suppress(invalid):
            return cipher(self._text).decrypt((token + "=" * (-len(token) % 4)).encode())
        raise SecretError(f"A secret of key {self.id} is damaged: its token was cut or changed.")


@functools.cache
def _import_cipher() -> tuple[type[Fernet], type[Exception]]:
    try:
        return Fernet, InvalidToken
    except ImportError as error:
        text = f"Secret needs the package cryptography ({error}). Install it: {install_command('secrets')}"
        raise SecretError(text) from error


class Keyring:
    """The keys from `use`, or else from the variable, which is read at each use."""

    def __init__(self) -> None:
        self._given: Sequence[_Key] = ()
        #: The first is the key of all sandboxes, once one has needed it.
        self._temporary: list[_Key] = []
        #: An item for each open sandbox.
        self._sandboxes: list[None] = []

    def use(self, keys: Sequence[_Key | str] | None) -> None:
        """Replace the variable with the result of `parse_keys`. None reads the variable again."""
        if keys is not None and not keys:
            raise SecretError(f"Secret.use_keys got no key. To make one: {_MAKE_KEY}")
        self._given = _check(keys or (), "Secret.use_keys")

    def ids(self) -> list[str]:
        """Return the ids of the keys in their order, or raise `SecretError` for an invalid key."""
        return list(dict.fromkeys(key.id for key in self._keys()))

    def first(self) -> _Key:
        """Return the key that encrypts, or raise `SecretError` if it or the cipher is missing."""
        if self._sandboxes and not self._temporary:
            self._temporary.append(_Key(os.urandom(32)))
        if not (keys := self._keys()):
            raise SecretError(
                f"There is no key for secrets. Set {VARIABLE}, or call Secret.use_keys when the app is imported. "
                f"To make a key: {_MAKE_KEY}"
            )
        _import_cipher()
        return keys[0]

    def decrypt(self, token: str) -> bytes:
        """Return the data in `ID:TOKEN`, or raise `SecretError`."""
        key_id, _, rest = token.partition(":")
        for key in (*self._keys(), *self._temporary):  # a test may read a result after its sandbox
            if key.id == key_id:
                return key.decrypt(rest)
        source = "the list of Secret.use_keys" if self._given else VARIABLE
        raise SecretError(
            f"A secret needs the key {key_id}, but this process has {', '.join(self.ids()) or 'no key'}. "
            f"Add that key to {source}."
        )

    @contextmanager
    def with_temporary_key(self) -> Iterator[None]:
        """Encrypt with a random key of this process while no other is set."""
        self._sandboxes.append(None)
        try:
            yield
        finally:
            self._sandboxes.pop()

    def _keys(self) -> Sequence[_Key]:
        keys = self._given or _check(_parse_text(os.environ.get(VARIABLE, "")), VARIABLE)
        return self._temporary[:1] if self._sandboxes and not keys else keys


def parse_keys(keys: object) -> list[_Key | str]:
    """Return the keys in one text or in several, with the cause in place of each that is invalid."""
    parsed: list[_Key | str] = []
    for each in keys if isinstance(keys, Iterable) and not isinstance(keys, str | bytes) else [keys]:
        text = each.decode(errors="replace") if isinstance(each, bytes) else each
        if isinstance(text, str | None):
            parsed += _parse_text(text or "") or [_INVALID]
        else:
            advice = "Pass its get_secret_value()." if hasattr(text, "get_secret_value") else "Pass the key's text."
            parsed.append(f"has type {type(text).__name__}, but must be a str or bytes. {advice}")
    return parsed


@functools.lru_cache(1)
def _parse_text(text: str) -> Sequence[_Key | str]:
    words = [word for word in map(trimmed, text.replace(",", " ").split()) if word.strip("\"'")]
    return tuple(map(_parse_key, words))


def _parse_key(word: str) -> _Key | str:
    found = re.fullmatch(_KEY, word)
    if found is None:
        return _IN_LIST if word.lstrip("\"'").startswith("[") else _INVALID
    return _Key(base64.b64decode(found[1].replace("-", "+").replace("_", "/") + "="))


def _check(keys: Sequence[_Key | str], source: str) -> Sequence[_Key]:
    for number, key in enumerate(keys, 1):
        if isinstance(key, str):
            raise SecretError(f"Key {number} of {source} {key}")
    return [key for key in keys if isinstance(key, _Key)]


KEYRING = Keyring()
