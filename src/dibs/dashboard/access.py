"""Access control: logins, sessions, and protection against forms from other sites.

A session is a signed cookie, so every process with the same secret accepts it, also after a restart, until a logout
leaves its mark. A form carries the visitor's own random cookie, which no other site can read or set. The browser also
reports its origin.
"""

import hashlib
import hmac
import re
import secrets
import time
from collections.abc import Mapping
from urllib.parse import urlsplit

from dibs.dashboard.marks import Mark
from dibs.errors import BadOption
from dibs.text.escaping import trimmed

#: Seconds for which a login is good.
SESSION = 12 * 3600
_LEAST_TOKEN, _LEAST_PASSWORD = 16, 8
#: The maximum length of a token, a user or a password, in characters.
_LONGEST_SECRET = 1_000_000


def _check_text(name: str, text: object) -> None:
    if not isinstance(text, str | None):
        raise BadOption(f"The {name} must be a str, not {type(text).__name__}.")
    if text is not None and len(text) > _LONGEST_SECRET:
        raise BadOption(f"The {name} has {len(text)} characters; the limit is {_LONGEST_SECRET}.")


def _check_header(name: str, *, has_token: bool) -> None:
    if not re.fullmatch("[A-Za-z0-9_-]+", name):
        raise BadOption("--user-header must be the name of a header, such as X-Forwarded-User.")
    if name.lower() in {"authorization", "proxy-authorization", "cookie"}:
        raise BadOption(f"--user-header {name} would write a secret to the audit. Name the header with the user.")
    if not has_token:
        raise BadOption(
            "--user-header needs --token, because any client can send a header. The proxy must send the token as "
            "'Authorization: Bearer TOKEN'."
        )


class Access:
    """The credentials of the dashboard. Without a secret, the application that mounts it must check access.

    Args:
        token: a secret that lets in by itself.
        user: with a password, instead.
        password: theirs.
        user_header: the header in which a proxy that sends the token names the user.

    Raises:
        BadOption: a secret is too short or too long, a user has no password, or `user_header` is invalid.
    """

    def __init__(
        self,
        *,
        token: str | None = None,
        user: str | None = None,
        password: str | None = None,
        user_header: str | None = None,
    ) -> None:
        for name, text in (("token", token), ("user", user), ("password", password)):
            _check_text(name, text)
        if token is not None and user is not None:
            raise BadOption("Give either a token, or a user and a password.")
        if (user is None) != (password is None):
            raise BadOption("Give both a user and a password; one of them is missing.")
        if token is not None and len(token) < _LEAST_TOKEN:
            raise BadOption(f"The token has {len(token)} characters; it needs {_LEAST_TOKEN} or more.")
        if password is not None and len(password) < _LEAST_PASSWORD:
            raise BadOption(f"The password has {len(password)} characters; it needs {_LEAST_PASSWORD} or more.")
        secret = token if token is not None else password
        if secret is not None and not trimmed(secret):
            raise BadOption("The token or password contains only blanks.")
        if user_header is not None:
            _check_header(user_header, has_token=token is not None)
        self.user = user
        self.user_header = user_header and user_header.lower()
        #: The token, if it is known only to this process and to the link that it prints.
        self.link_token: str | None = None
        self._secret = secret
        login = f"{user or ''}\n{secret or ''}".encode("utf-8", "surrogatepass")
        # Slow on purpose: a stolen cookie must not allow guessing the password.
        self._key = hashlib.scrypt(login, salt=b"dibs dashboard", n=2**14, r=8, p=1) if self.is_guarded else b""

    @classmethod
    def with_link(cls) -> Access:
        """Return credentials with a new random token."""
        token = secrets.token_hex(24)
        access = cls(token=token)
        access.link_token = token
        return access

    @property
    def is_guarded(self) -> bool:
        """Whether a login is required."""
        return self._secret is not None

    def knows(self, user: str, secret: str) -> bool:
        """Tell whether a login is correct. The comparison takes constant time."""
        fits_user = _equal(trimmed(user), trimmed(self.user or ""))
        fits_secret = _equal(trimmed(secret), trimmed(self._secret or ""))
        return fits_secret and (fits_user or self.user is None) and self.is_guarded

    def issue(self) -> str:
        """Return a new session."""
        body = f"{int(time.time()) + SESSION}.{secrets.token_hex(8)}"
        return f"{body}.{self._sign(body)}"

    def read_session(self, cookie: str | None) -> Mark | None:
        """Return the mark that a logout leaves for this session. None if the session is forged or has expired."""
        body, _, signature = (cookie or "").rpartition(".")
        until, _, name = body.partition(".")
        if self.is_guarded and _equal(signature, self._sign(body)) and int(until) > time.time():
            return Mark((int(until) - SESSION) * 1000, name)
        return None

    def has_token(self, authorization: str | None) -> bool:
        """Tell whether a request carries the token itself. Only then does its `user_header` count."""
        return (token := self.bearer(authorization)) is not None and self.knows("", token)

    def bearer(self, authorization: str | None) -> str | None:
        """Return the token that a program has sent, right or wrong."""
        if authorization is not None and self.user is None and authorization[:7].lower() == "bearer ":
            return authorization[7:].strip()
        return None

    def _sign(self, body: str) -> str:
        return hmac.new(self._key, body.encode("utf-8", "replace"), "sha256").hexdigest()


def refusal(headers: Mapping[str, str], visitor: str | None, token: str | None) -> str | None:
    """Return why a form is refused, or None if it came from a page of this dashboard.

    Args:
        headers: the request's.
        visitor: its visitor cookie.
        token: the form's token.
    """
    origin, site = headers.get("origin"), headers.get("sec-fetch-site")
    # A page cannot forge this header. A proxy may name another host than the browser did.
    is_own = site == "same-origin" or origin is None or urlsplit(origin).netloc == headers.get("host")
    if site in {"cross-site", "same-site"} or not is_own:
        return "It came from another site's page."
    if not token:
        return "It carried no token."
    if not visitor or not _equal(token, visitor):
        return "Its token is out of date: the page is from an earlier session, or cookies are disabled."
    return None


def _equal(left: str, right: str) -> bool:
    return hmac.compare_digest(left.encode("utf-8", "surrogatepass"), right.encode("utf-8", "surrogatepass"))
