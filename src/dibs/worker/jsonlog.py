"""`--log json`: a worker's log as one JSON object a line, for programs that collect logs.

What dibs logs is a fixed sentence with fields behind it, `job set aside job=%s task=%s`: the fields are read off that
sentence, not off what it became, so that no value can pass for another field.
"""

from __future__ import annotations

import datetime as dt
import logging
import re
import sys
from types import TracebackType

import msgspec

from dibs.text.escaping import visible
from dibs.text.logformat import is_own, own_detail

#: A field with its placeholder and unit (`delay=%.1fs`), or a placeholder in the sentence itself.
_PLACE = re.compile(r"(?:\s*\b(?P<name>\w+)=)?(?P<place>%(?:%|[-+ #0]*\d*(?:\.\d+)?[a-zA-Z]))(?(name)s?\b)?")


def log_as_json() -> None:
    """Have all that is logged from now on written so, and a fault that ends this process too."""
    for handler in logging.getLogger().handlers:
        handler.setFormatter(JsonFormatter())
    sys.excepthook = _log_fault


def _log_fault(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    logging.getLogger("dibs.worker").critical("worker ended with an unexpected error", exc_info=(kind, error, trace))


class JsonFormatter(logging.Formatter):
    """Makes a line of a record."""

    def format(self, record: logging.LogRecord) -> str:
        """Return one JSON object: time, level, logger, message, and the fields as keys of their own."""
        message, fields = _parts(record)
        line: dict[str, object] = {
            "time": dt.datetime.fromtimestamp(record.created, dt.UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": message,
        }
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        elif traceback := own_detail(record, "traceback"):
            line["exception"] = traceback
        if command := own_detail(record, "command"):
            line["command"] = command
        # JSON leaves some terminal codes as they are, and a log viewer decodes the others.
        shown = {key: _shown(value) if isinstance(value, str) else value for key, value in (fields | line).items()}
        return msgspec.json.encode(shown, enc_hook=_shown).decode()


def _shown(value: object) -> str:
    text = str(value)
    return text if text.isprintable() else visible(text)


def _parts(record: logging.LogRecord) -> tuple[str, dict[str, object]]:
    """Return the sentence and the fields; what others log is a sentence as a whole."""
    if not is_own(record) or not isinstance(record.args, tuple) or not record.args:
        try:
            return record.getMessage(), {}
        except (TypeError, ValueError, KeyError) as error:  # `logging` would print many lines of plain text
            place = f"{record.pathname}:{record.lineno}"
            return f"log call failed with {type(error).__name__} at {place}: {record.msg}", {}
    values = iter(record.args)
    fields: dict[str, object] = {}

    def take(found: re.Match[str]) -> str:
        if found["place"] == "%%":
            return found[0].replace("%%", "%")
        value = next(values)
        if (name := found["name"]) is None:
            return str(found[0] % value)
        fields[name] = value
        return ""

    return _PLACE.sub(take, str(record.msg)), fields
