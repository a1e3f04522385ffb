"""The JSON of an encrypted value, `{"dibs-secret": "ID:TOKEN"}`, as code without a key sees it.

`dibs.secret` has the public class, and `dibs.model.keyring` the keys.
"""

import re
import typing
from typing import Any, Self

FIELD = "dibs-secret"
#: JSON without these bytes has no secret.
MARK = b'"dibs-secret"'
#: While this module is not loaded, no annotation has a `Secret`, so none is searched for one.
SECRET_MODULE = "dibs.secret"  # noqa: S105 -- not a password
#: What follows the id: the version of Fernet, and the high bits of a time.
FERNET_START = ":gAAAAA"
#: The id of a key, and a token of Fernet.
PATTERN = rf"([0-9a-f]{{8}}){FERNET_START}[A-Za-z0-9_-]*={{0,2}}"
WRAP = "Expected a Secret, but got a plain value. Wrap it, as in Secret(value)"
NOT_A_VALUE = (
    "Expected a Secret, but got the text of a token. In Python, pass Secret.from_token(text). In JSON, write "
    f'{{"{FIELD}": "ID:TOKEN"}} as an object'
)
ANNOTATE = "A Secret needs an annotation such as Secret[str] in its place."
SEND_AS_TEXT = "Pass its .token, and read that with Secret.from_token(text).value"

_JSON = rf'\{{\s*"{FIELD}"\s*:\s*"{PATTERN}"\s*\}}'


class NotEncrypted(TypeError):
    """A plain value stands where the annotation is `Secret`."""


class Encrypted:
    """The base of `Secret`, which the codec cannot import."""

    __slots__ = ("_fix", "_hint", "_own_classes", "_token")

    #: The type to which the decrypted JSON is restored.
    _hint: Any
    #: The token of the value's JSON, and that of its fixes or "". Only the first one is part of the secret's JSON.
    _token: str
    _fix: str
    #: The classes in the value from which it was made. None if it was restored instead.
    _own_classes: tuple[type, ...] | None

    @classmethod
    def _of(cls, token: str, hint: Any) -> Self:
        secret = object.__new__(cls)
        secret._token, secret._hint, secret._fix, secret._own_classes = token, hint, "", None
        return secret

    def _with(self, hint: Any, fix: str) -> Self:
        """Return the secret as a reader with this annotation has it."""
        secret = self._of(self._token, hint)
        secret._fix, secret._own_classes = fix, self._own_classes and ()  # noqa: SLF001 -- of this class
        return secret

    def _restore(self) -> tuple[Any, str]:
        """Return the value and "", or else None and why it does not fit, without its data. Raises `SecretError`."""
        raise NotImplementedError


def is_secret(hint: Any) -> bool:
    """Tell whether an annotation is `Secret` or `Secret[T]`."""
    kind = typing.get_origin(hint) or hint
    return type(kind) is type and issubclass(kind, Encrypted)


def is_new_secret(value: object) -> bool:
    """Tell whether a value is a secret that was not restored from a token."""
    return isinstance(value, Encrypted) and value._own_classes is not None  # noqa: SLF001 -- of this module


def write_secret(secret: Encrypted) -> dict[str, str]:
    """Return a secret as plain JSON."""
    return {FIELD: secret._token}  # noqa: SLF001 -- of this module


def read_secret(hint: Any, value: Any) -> Encrypted:
    """Return the secret in plain JSON, without decrypting it, or raise `NotEncrypted` or `ValueError`."""
    if not (isinstance(value, dict) and FIELD in value):
        # `Secret(token)` would make the token the value.
        raise NotEncrypted(NOT_A_VALUE if isinstance(value, str) and re.fullmatch(PATTERN, value.strip()) else WRAP)
    if len(value) > 1 or not (isinstance(token := value[FIELD], str) and re.fullmatch(PATTERN, token)):
        raise ValueError(f'Expected {{"{FIELD}": "ID:TOKEN"}}, where ID is the id of a key')
    kind: type[Encrypted] = typing.get_origin(hint) or hint
    return kind._of(token, next(iter(typing.get_args(hint)), Any))  # noqa: SLF001 -- of this module


def has_secret(json: bytes) -> bool:
    """Tell whether JSON has a secret."""
    return json.find(MARK) >= 0 and re.search(_JSON.encode(), json) is not None


def label_of(key_id: str) -> str:
    """Return the text that people see in place of a secret."""
    return f"<secret, key {key_id}>"


def with_labels(json: str) -> str:
    """Return JSON for people, with a label in place of each secret."""
    return re.sub(_JSON, label_of(r"\1"), json) if FIELD in json else json
