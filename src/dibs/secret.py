"""A value that is encrypted when it is made, and decrypted when `.value` is read. Needs the extra `secrets`.

Error reports such as Sentry's show the variables of each frame. So a frame that raises has no key and no plain text.
"""

import re
from collections.abc import Iterable
from typing import Any, Generic, TypeVar, final

from dibs.errors import BadArguments, SecretError
from dibs.functions.annotation_parts import uses_pydantic
from dibs.functions.secret_types import restore, type_of
from dibs.model import codec
from dibs.model.keyring import KEYRING, parse_keys
from dibs.model.serialization.encrypted import PATTERN, Encrypted, label_of, read_secret
from dibs.model.serialization.pydantic_bytes import USE_BASE64, describe_misread
from dibs.model.serialization.value_paths import find_unwritable, format_path

T_co = TypeVar("T_co", covariant=True)
_CHANGED_BYTES = f"Secret(...): the value has bytes that its JSON does not restore. {USE_BASE64}."


@final
class Secret(Encrypted, Generic[T_co]):
    """An encrypted argument, result or checkpoint. The annotation, such as `Secret[str]`, restores its value.

    The keys are in `DIBS_SECRET_KEYS`, separated by commas. The first one encrypts, and all decrypt. The object
    holds only the token. Equal values have different tokens, so compare `.value`.

    Args:
        value: any value that an argument can have. It is encrypted at once.

    Raises:
        SecretError: there is no key, or a key is invalid.
        BadArguments: the value has no JSON form, or has the `output` of a prepared call.
    """

    __slots__ = ()

    def __init__(self, value: T_co) -> None:
        self._token = ""  # an error report calls `repr`
        encrypted = _encrypt(value)
        del value
        if isinstance(encrypted, Exception):
            raise encrypted
        self._token, self._hint, self._changes = encrypted

    def __repr__(self) -> str:
        """Name only the key."""
        return label_of(self._token.partition(":")[0])

    def __eq__(self, other: object) -> bool:
        """Compare the tokens."""
        return self._token == other._token if isinstance(other, Secret) else NotImplemented

    def __hash__(self) -> int:
        """Hash the token."""
        return hash(self._token)

    @classmethod
    def __get_pydantic_core_schema__(cls, hint: Any, _handler: object) -> dict[str, Any]:
        """Let pydantic restore a secret in a dataclass that also has one of its own types."""

        def validate(value: object) -> object:
            return value if isinstance(value, cls) else read_secret(hint, value)

        return {"type": "function-plain", "function": {"type": "no-info", "function": validate}}

    @property
    def value(self) -> T_co:
        """The decrypted value. Each read makes a new copy.

        Raises:
            SecretError: the token's key is missing, the token is damaged, or the value does not fit the annotation.
        """
        value: T_co
        value, misfit = restore(KEYRING.decrypt(self._token), self._hint)
        if misfit:
            raise SecretError(f"A secret of key {self._token.partition(':')[0]} {misfit}.")
        return value

    @property
    def token(self) -> str:
        """The encrypted text, for a place that takes only JSON, such as a header."""
        return self._token

    @staticmethod
    def from_token(text: str) -> Secret[Any]:
        """Return the secret that has this `token`. This needs no key. Its value is plain JSON.

        Raises:
            SecretError: the text does not have the form of a token.
        """
        found = re.fullmatch(PATTERN, text.strip()) if isinstance(text, str) else None
        del text  # it may be the plain text
        if found is None:
            raise SecretError(
                "Secret.from_token takes the .token of a secret. To encrypt a value, call Secret(value)."
            )
        return Secret._of(found[0], Any)

    @staticmethod
    def use_keys(keys: Iterable[str | bytes] | None) -> None:
        """Use these keys in this process, in place of `DIBS_SECRET_KEYS`. None uses the variable again.

        For workers, call it when the app is imported, or in an `on_start` hook.

        Raises:
            SecretError: there is no key, or a key is invalid. The earlier keys stay.
        """
        parsed = None if keys is None else parse_keys(keys)
        del keys
        KEYRING.use(parsed)


def _encrypt(value: Any) -> tuple[str, Any, str | None] | Exception:
    """Return the token of a value with the result of `type_of`, or an error that has no traceback."""
    try:
        key, data = KEYRING.first(), codec.encode(value)
    except SecretError as error:
        return SecretError(*error.args)
    except codec.HasPlaceholder:
        return BadArguments(
            "Secret(...) cannot encrypt the output of a prepared call, which is not known yet. Let that task return "
            "a Secret, and pass its .output."
        )
    except BadArguments as error:  # its text may be from the value's own code, so only a model's field is taken
        if USE_BASE64 in str(error):
            return BadArguments(_CHANGED_BYTES)
        path, part = next(find_unwritable(value), ((), value))
        field = re.search(rf"the field {re.escape(type(part).__name__)}(\.[\w.]+)", str(error))
        return BadArguments(
            f"Secret(...): the {type(part).__name__} at {format_path('value', path, hides_keys=True)} has no JSON "
            f"form{f' that restores its field {field[1][1:]}' if field else ''}. A secret takes the same values as "
            "an argument, so not NaN, pydantic's SecretStr, or a model that its own JSON does not restore."
        )
    hint, changes = type_of(value, data)
    if changes and uses_pydantic(hint) and describe_misread(value, restore(data, hint)[0]):
        return BadArguments(_CHANGED_BYTES)
    return key.encrypt(data), hint, changes
