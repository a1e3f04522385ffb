"""A value that is encrypted when it is made, and decrypted when `.value` is read. Needs the extra `secrets`.

Error reports such as Sentry's show the variables of each frame. So a frame that raises has no key and no plain text.
"""

import functools
import inspect
import re
from collections.abc import Iterable
from typing import Any, Generic, TypeVar, final

import msgspec

from dibs.errors import BadArguments, SecretError
from dibs.model import codec
from dibs.model.keyring import KEYRING, parse_keys
from dibs.model.serialization.encrypted import PATTERN, Encrypted, label_of, read_secret
from dibs.model.serialization.value_paths import find_path, walk
from dibs.values.carrier import Carrier
from dibs.values.refusals import Refusal

T_co = TypeVar("T_co", covariant=True)
#: The fixes of a new secret whose value is plain JSON. Other programs read its token, so they are not stored.
_AS_SENT = b'{"untyped":[]}'
#: Without fixes, the annotation `float` would round a larger integer.
_EXACT = 2**53
#: The parts of an error that come from the annotation: what it expects, and where. The rest may show the value.
_HARMLESS = re.compile(r"^Expected `[^`]*`(, got `[^`]*`)?|^Object missing required field `\w+`|(?<= )at `\$[^`]*`$")


@final
class Secret(Encrypted, Generic[T_co]):
    """An encrypted argument, result or checkpoint. The annotation, such as `Secret[str]`, restores its value.

    The keys are in `DIBS_SECRET_KEYS`, separated by commas. The first one encrypts, and all decrypt. The object
    holds only the token. Equal values have different tokens, so compare `.value`.

    Args:
        value: any value that an argument can have. It is encrypted at once.

    Raises:
        SecretError: there is no key, or a key is invalid.
        BadArguments: the value cannot be sent, or has the `output` of a prepared call.
    """

    __slots__ = ()

    def __init__(self, value: T_co) -> None:
        self._token = ""  # an error report calls `repr`
        encrypted = _encrypt(value)
        del value
        if isinstance(encrypted, Exception):
            raise encrypted
        self._hint = Any
        self._token, self._fix, self._own_classes = encrypted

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
        value, misfit = self._restore()
        if misfit:
            raise SecretError(f"A secret of key {self._token.partition(':')[0]} {misfit}.")
        return value

    def _restore(self) -> tuple[Any, str]:
        classes = self._own_classes if self._hint is Any else None
        fixes = KEYRING.decrypt(self._fix) if self._fix else b"" if self._own_classes is None else _AS_SENT
        return _restore(KEYRING.decrypt(self._token), fixes, self._hint, classes or ())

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


def _encrypt(value: Any) -> tuple[str, str, tuple[type, ...]] | Exception:
    """Return the tokens of a value's JSON and fixes, and its classes; or else an error that has no traceback."""
    try:
        key = KEYRING.first()
        data, fixes = _carrier(Any, ()).write(value, may_be_unread=True)
    except SecretError as error:
        return SecretError(*error.args)
    except codec.HasPlaceholder:
        return BadArguments(
            "Secret(...) cannot encrypt the output of a prepared call, which is not known yet. Let that task return "
            "a Secret, and pass its .output."
        )
    except Refusal as refusal:  # its text may be from the value's own code
        part = value if refusal.part is ... else refusal.part
        path = find_path("value", value, part, hides_keys=True) or "value"
        advice = " Encrypt a dict with its get_secret_value()." if hasattr(part, "get_secret_value") else ""
        return BadArguments(f"Secret(...): the {type(part).__name__} at {path} cannot be sent.{advice}")
    if not fixes and any(type(part) is int and abs(part) > _EXACT for part in walk(value, skips=frozenset([str]))):
        fixes = _AS_SENT
    classes = tuple({type(part): None for part in walk(value)}) if fixes else ()
    return key.encrypt(data), key.encrypt(fixes) if fixes else "", classes


def _restore(data: bytes, fixes: bytes, hint: Any, classes: tuple[type, ...]) -> tuple[Any, str]:
    try:
        try:
            carrier = _carrier(hint, classes)
        except TypeError:  # an annotation need not be hashable
            carrier = Carrier(hint)
        return carrier.read(data, fixes), ""
    except Refusal as refusal:
        cause = _describe(refusal)
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return None, "is not JSON. A program in another language must encrypt the JSON of the value"
    return None, f"is annotated Secret[{inspect.formatannotation(hint)}], but its value does not fit{cause}"


def _describe(refusal: Refusal) -> str:
    """Return the parts of a refusal that show no data. Of pydantic's errors, these are the missing fields."""
    parts, error = [found[0] for found in _HARMLESS.finditer(str(refusal))], refusal.__cause__
    while error is not None and not hasattr(error, "error_count"):
        error = error.__cause__
    invalid: Any = error
    parts += [
        f"the field {each['loc'][-1]!r} is missing"
        for each in (invalid.errors() if error else ())
        if each["type"] == "missing"
    ]
    return f": {' '.join(parts)}" if parts else ""


@functools.lru_cache(256)
def _carrier(hint: Any, classes: tuple[type, ...]) -> Carrier:
    return Carrier(hint, lambda: classes)
