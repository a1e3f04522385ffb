"""Adds to a broker's address the function that supplies its login, and the setting that errors name."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping

from msgspec.structs import replace

from dibs.errors import AccessRefused, BadOption
from dibs.model.url import Address, Login, mask
from dibs.text.escaping import trimmed

#: Returns the address for a URL and its parts.
Locator = Callable[[str, Address], Address]


def locator(own_url: str | None, password: Callable[[], str] | None) -> Locator:
    """Return the locator of `Dibs(own_url, password=password)`.

    The function replaces the password of the app's own URL. Another URL, as from `--url`, gets it only
    if it has none.
    """
    if password is not None and not callable(password):
        raise BadOption("password must be a function that returns the password. Put a fixed one into the URL.")

    def locate(url: str, address: Address) -> Address:
        is_own = url == (own_url or trimmed(os.environ.get("DIBS_URL", "")))
        setting = address.setting if not is_own else "the URL that Dibs() is given" if own_url else "DIBS_URL"
        has_password = bool(address.password or address.options.get("password"))
        if password is None or not address.default_port or (has_password and not is_own):
            return replace(address, setting=setting)
        ask = password
        login = refusing_on_error(lambda: {"password": _checked(ask())}, "The app's password function")
        return replace(address, login=login, setting=f"{setting} and the app's password function")

    return locate


def refusing_on_error(login: Login, name: str) -> Login:
    """Return a login whose failure is an `AccessRefused` that begins with `name`."""

    def call() -> Mapping[str, str]:
        try:
            return login()
        except Exception as error:
            raise AccessRefused(mask(f"{name} failed: {type(error).__name__}: {error}")) from error

    return call


def _checked(password: object) -> str:
    if not isinstance(password, str):
        raise TypeError(f"it must return a str, not {type(password).__name__}")
    return password.rstrip("\r\n")  # as a file of secrets has it
