"""A worker's log as text, for the supervisor and its executors alike.

Only an entry's first line starts at the margin, and control characters are shown as escapes, so no value can forge an
entry or steer a terminal. A record may carry `traceback` and `command`, which follow that line.
"""

import logging

from dibs.text.escaping import visible

FORMAT = "%(asctime)s %(levelname)-7s %(message)s"


class TextFormatter(logging.Formatter):
    """Formats a record for people."""

    def __init__(self) -> None:
        super().__init__(FORMAT)

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 -- the name is logging's
        """Return the entry without its traceback."""
        text = super().formatMessage(record)
        return text if is_own(record) else one_line(text)

    def format(self, record: logging.LogRecord) -> str:
        """Return the whole entry."""
        text = super().format(record)
        if traceback := own_detail(record, "traceback"):
            text += f"\n{traceback}"
        if command := own_detail(record, "command"):
            text += f"\nDetails: {command}"
        return indented(text)


def is_own(record: logging.LogRecord) -> bool:
    """Tell whether dibs logged the record."""
    return record.name == "dibs" or record.name.startswith("dibs.")


def own_detail(record: logging.LogRecord, name: str) -> str:
    """Return an extra attribute of a record of dibs. An app may use the same name for something else."""
    return getattr(record, name, "") if is_own(record) else ""


def indented(text: str) -> str:
    """Escape control characters, and indent all lines but the first."""
    return text if text.isprintable() else visible(text).replace("\n", "\n    ")


def one_line(text: str) -> str:
    """Escape control characters, line breaks included."""
    return text if text.isprintable() else visible(text).replace("\n", "\\n").replace("\t", "\\t")
