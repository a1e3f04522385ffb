"""`--log json`: writes a worker's log as one JSON object per line, for log collectors.

A log message of dibs is a fixed sentence followed by fields: `job set aside job=%s task=%s`. The fields are parsed
from the format string, not from the formatted message, so a value cannot be mistaken for another field.
"""

import datetime as dt
import logging
import re
import sys
from traceback import format_exception
from types import TracebackType

import msgspec

from dibs.model.url import mask
from dibs.text.escaping import ascii_json, visible
from dibs.text.logformat import is_own, own_detail

#: A field with its placeholder and unit (`delay=%.1fs`), or a placeholder in the sentence itself.
_PLACE = re.compile(r"(?:\s*\b(?P<name>\w+)=)?(?P<place>%(?:%|[-+ #0]*\d*(?:\.\d+)?[a-zA-Z]))(?(name)s?\b)?")


def log_as_json() -> None:
    """Format all further log records as JSON, including an uncaught exception that ends this process."""
    for handler in logging.getLogger().handlers:
        handler.setFormatter(JsonFormatter())
    sys.excepthook = _log_fault


def _log_fault(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    details = {"traceback": mask("".join(format_exception(kind, error, trace)).rstrip())}
    logging.getLogger("dibs.worker").critical("worker ended with an unexpected error", extra=details)


class JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        """Return one JSON object with the time, level, logger and message, and one key per field."""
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
        # JSON does not escape some terminal codes, and a log viewer decodes the others.
        shown = {key: _shown(value) if isinstance(value, str) else value for key, value in (fields | line).items()}
        return ascii_json(msgspec.json.encode(shown, enc_hook=_shown).decode())


def _shown(value: object) -> str:
    text = str(value)
    return text if text.isprintable() else visible(text)


def _parts(record: logging.LogRecord) -> tuple[str, dict[str, object]]:
    """Return the message and its fields. Records that dibs did not log have no fields."""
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
