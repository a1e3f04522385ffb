"""Keeps broker passwords out of Django's error pages and mails.

Django hides values by their names, which misses a URL in the settings, the environment, a variable or a source line.
Its mail handler has chosen a reporter class before any app is ready, so the base class itself is extended.
"""

import functools
import os
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from django.views.debug import ExceptionReporter

from dibs.django.config import entries

#: Punctuation and blanks, as HTML, `repr` or `pprint` may show them.
_PUNCTUATION = r"(?:&#?\w+;|[\W_])+?"
_WITH_PASSWORDS = ("dibs.", "pika.", "psycopg.connection", "psycopg.conninfo", "psycopg._conn", "psycopg.generators")


@functools.cache
def protect_error_reports() -> None:
    """Make every error report of this process hide the passwords."""
    _filter_result("get_traceback_html", redact)
    _filter_result("get_traceback_text", redact)
    _filter_result("get_traceback_frames", _hide_variables)


def _filter_result(name: str, clean: Callable[[Any], Any]) -> None:
    method = getattr(ExceptionReporter, name)
    setattr(ExceptionReporter, name, functools.wraps(method)(lambda reporter: clean(method(reporter))))


def _hide_variables(frames: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Hide the variables of dibs and its drivers, which may hold a password without its URL."""
    for frame in frames:
        if frame.get("tb") and frame["tb"].tb_frame.f_globals.get("__name__", "").startswith(_WITH_PASSWORDS):
            frame["vars"] = []
    return frames


def redact(text: str) -> str:
    """Mask the password of each configured broker URL, even of an invalid one."""
    for url in _strings([os.environ.get("DIBS_URL"), *entries().values()]):
        if login := re.search(r":(?!//)(.+)@", url):
            pattern = _PUNCTUATION.join(re.split(r"[\W_]+", login[1]))
            text = re.sub(f":{pattern}@", ":***@", text)
        for password in re.findall(r"[?&](?:ssl)?password=([^&]+)", url):
            pattern = _PUNCTUATION.join(re.split(r"[\W_]+", password))
            text = re.sub(f"password={pattern}", "password=***", text)
    return text


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _strings(item)
