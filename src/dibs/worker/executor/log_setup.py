"""An executor's default logging: INFO lines reach its output and the job's log, unless the app chooses otherwise.

A handler is not such a choice, because libraries add handlers too. A level is.
"""

from __future__ import annotations

import logging
import sys
from typing import TextIO

from dibs.execution.outcome_log import prints
from dibs.text.logformat import TextFormatter
from dibs.worker.executor.joblog import JobLog, all_loggers
from dibs.worker.jsonlog import JsonFormatter


class _DefaultLevel(int):
    """Python's default level, as opposed to the same level that the app has set."""


def mark_default_level() -> None:
    """Let `listen` see whether the app sets the root logger's level. Call this before the import."""
    if logging.root.level == logging.WARNING:
        logging.root.setLevel(_DefaultLevel(logging.WARNING))


def listen(*, as_json: bool = False) -> None:
    """Start capturing the jobs' log records. If the root logger has no handler, also write them to stderr."""
    root = logging.getLogger()
    loggers = all_loggers(root)
    for logger in loggers:
        if isinstance(logger.getEffectiveLevel(), _DefaultLevel) and any(map(_would_send_info, logger.handlers)):
            logger.setLevel(logging.WARNING)
    if isinstance(root.level, _DefaultLevel):
        root.setLevel(logging.INFO)
    if not root.handlers:
        output = _Output([handler for logger in loggers for handler in logger.handlers])
        output.setFormatter(JsonFormatter() if as_json else TextFormatter())
        root.addHandler(output)
    root.addHandler(JobLog())


def _would_send_info(handler: logging.Handler) -> bool:
    """Tell whether only the default level keeps a handler from sending each INFO line away, as by e-mail."""
    is_local = isinstance(handler, logging.StreamHandler | logging.NullHandler) or prints(handler)
    return handler.level == logging.NOTSET and not is_local


class _Output(logging.StreamHandler[TextIO]):
    """Prints a record unless another handler prints its logger's records, or a configured one takes it."""

    def __init__(self, configured: list[logging.Handler]) -> None:
        super().__init__(sys.stderr)
        self._configured = [handler for handler in configured if not isinstance(handler, logging.NullHandler)]

    def emit(self, record: logging.LogRecord) -> None:
        logger: logging.Logger | None = logging.getLogger(record.name)
        while logger is not None:
            for handler in logger.handlers:
                is_taken = handler in self._configured and record.levelno >= handler.level
                if is_taken or (not isinstance(handler, _Output | JobLog) and prints(handler)):
                    return
            logger = logger.parent
        super().emit(record)
