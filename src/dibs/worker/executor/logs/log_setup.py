"""An executor's default logging: the app's own INFO lines reach its output and the job's log.

A level that the app has set is always obeyed. Without one, dibs turns INFO on for its own two destinations only. A
library's INFO lines may have tokens, and a handler of the app may send each line away.
"""

import functools
import inspect
import logging
import sys
import traceback
from collections.abc import Callable, Iterator
from logging.handlers import BaseRotatingHandler, WatchedFileHandler
from typing import TextIO

from dibs.execution.outcome_log import prints
from dibs.text.logformat import TextFormatter
from dibs.worker.executor.logs.job_log import IsolatedLoggers, JobLog, all_loggers
from dibs.worker.executor.own_code import OwnCode
from dibs.worker.jsonlog import JsonFormatter

_WITHHELD = (
    "a log handler gets no INFO lines, because the app sets no level; set one on the handler or its logger handler=%s"
)
_STANDARD_EMITS = (
    logging.StreamHandler[TextIO].emit,
    logging.FileHandler.emit,
    BaseRotatingHandler.emit,
    WatchedFileHandler.emit,
)


class _DefaultLevel(int):
    """A level of the root logger that the app has not set."""


def mark_default_level() -> None:
    """Let `listen` see whether the app sets the root logger's level. Call this before the import."""
    if logging.root.level == logging.WARNING:
        logging.root.setLevel(_DefaultLevel(logging.WARNING))


def listen(own: OwnCode, warn: Callable[[str, str], None], *, as_json: bool = False) -> None:
    """Start capturing the jobs' log records. If the root logger has no handler, also write them to stderr."""
    root = logging.getLogger()
    handlers = [handler for logger in all_loggers(root) for handler in logger.handlers]
    router = _Router(own, warn, is_configured=bool(root.handlers) or not all(map(_is_placeholder, handlers)))
    if isinstance(root.level, _DefaultLevel):
        root.setLevel(_DefaultLevel(logging.INFO))
    if not root.handlers:
        output = _Output(handlers)
        output.setFormatter(JsonFormatter() if as_json else TextFormatter())
        root.addHandler(output)
    job_log = JobLog()
    job_log.addFilter(router.may_store)
    root.addHandler(job_log)
    router.install()


class _Router:
    """Decides where the records go that exist only because dibs has lowered the level."""

    def __init__(self, own: OwnCode, warn: Callable[[str, str], None], *, is_configured: bool) -> None:
        self._own = own
        self._warn = functools.cache(warn)
        #: Whether the process has handlers. If it has none, the worker's output is the only reader.
        self._is_configured = is_configured
        self._isolated = IsolatedLoggers()

    def install(self) -> None:
        call_handlers = logging.Logger.callHandlers

        # A filter or a handler would miss later loggers, and a handler would switch off `logging.lastResort`.
        @functools.wraps(call_handlers)
        def route(logger: logging.Logger, record: logging.LogRecord) -> None:
            is_unasked = _is_unasked(logger, record) and not _is_relayed()
            is_wanted = not is_unasked or self._is_own(record)
            if is_wanted:
                self._isolated.note(logger)
            if not (is_unasked and self._is_configured):
                call_handlers(logger, record)
            elif is_wanted:
                self._show(logger, record)

        setattr(logging.Logger, "callHandlers", route)  # noqa: B010 -- type checkers refuse the assignment

    def may_store(self, record: logging.LogRecord) -> bool:
        return not _is_unasked(logging.getLogger(record.name), record) or self._is_own(record)

    def _is_own(self, record: logging.LogRecord) -> bool:
        name = record.name
        return self._own.has_name(name) or name.startswith("dibs.") or self._own.has_file(record.pathname)

    def _show(self, logger: logging.Logger, record: logging.LogRecord) -> None:
        is_withheld = any(map(_may_hide, _handlers_of(logger)))
        for handler in _handlers_of(logger):
            if handler.level > record.levelno or _is_placeholder(handler):
                continue
            if isinstance(handler, _Output | JobLog):
                if not is_withheld:
                    handler.handle(record)
            elif handler.level:
                handler.handle(record)
            elif _may_hide(handler) or not prints(handler):
                self._warn(_WITHHELD, type(handler).__name__)
            elif not is_withheld:
                _print_like(handler, record)


def _may_hide(handler: logging.Handler) -> bool:
    """Tell whether a handler that gets no unasked record has its own `emit`, which might remove a token from it."""
    if handler.level or not isinstance(handler, logging.StreamHandler) or isinstance(handler, _Output):
        return False
    return getattr(handler.emit, "__func__", None) not in _STANDARD_EMITS


def _is_unasked(logger: logging.Logger, record: logging.LogRecord) -> bool:
    """Tell whether Python's default level would have dropped a record."""
    return logging.INFO <= record.levelno < logging.WARNING and isinstance(logger.getEffectiveLevel(), _DefaultLevel)


def _is_relayed() -> bool:
    """Tell whether the app has passed a finished record to `Logger.handle`, which checks no level."""
    callers = (frame.f_code.co_name for frame, _ in traceback.walk_stack(inspect.currentframe()))
    return "handle" in callers and next((name for name in callers if name != "handle"), "") != "_log"


def _is_placeholder(handler: logging.Handler) -> bool:
    return isinstance(handler, logging.NullHandler)


def _handlers_of(logger: logging.Logger) -> Iterator[logging.Handler]:
    yield from logger.handlers
    while logger.propagate and logger.parent is not None:
        logger = logger.parent
        yield from logger.handlers


def _print_like(handler: logging.Handler, record: logging.LogRecord) -> None:
    """Print a record in the format of a handler for the console, which might also send it elsewhere."""
    printer = logging.StreamHandler(getattr(handler, "stream", None))
    vars(printer).update(filter=handler.filter, format=handler.format)  # either may hide a secret
    printer.handle(record)


class _Output(logging.StreamHandler[TextIO]):
    """Prints a record unless another handler prints its logger's records, or a configured one takes it."""

    def __init__(self, configured: list[logging.Handler]) -> None:
        super().__init__(sys.stderr)
        self._configured = [handler for handler in configured if not _is_placeholder(handler)]

    def emit(self, record: logging.LogRecord) -> None:
        for handler in _handlers_of(logging.getLogger(record.name)):
            is_taken = handler in self._configured and record.levelno >= handler.level
            if is_taken or (not isinstance(handler, _Output | JobLog) and prints(handler)):
                return
        super().emit(record)
