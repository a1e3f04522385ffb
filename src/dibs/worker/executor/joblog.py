"""A job's own log: what is logged while it runs, by its thread or its coroutine, is kept along with it.

The lines of a logger that does not propagate are not kept, because an app may isolate it to protect secrets. The
job's log names that logger instead. Nothing is logged here, least of all arguments.
"""

from __future__ import annotations

import functools
import logging
import sys
from typing import TextIO
from weakref import WeakKeyDictionary

from dibs.current import watch_here
from dibs.outcome import LOG_LINES
from dibs.text.escaping import visible
from dibs.text.logformat import FORMAT, TextFormatter, indented
from dibs.worker.jsonlog import JsonFormatter

#: Longest line that is kept, in characters.
_LINE_CHARACTERS = 500
_NOT_KEPT = "logger %r has propagate=False; only lines that reach the root logger are kept here"


def listen(*, as_json: bool = False) -> None:
    """Keep from now on what jobs log. Where the app has not configured logging at all, it goes to stderr too."""
    root = logging.getLogger()
    if not root.handlers:
        # Python prints warnings that no handler wants; with the one that is added below there is always one.
        handler = _Unheard() if _is_configured(root) else _on_stderr(root)
        if as_json:
            handler.setFormatter(JsonFormatter())
        root.addHandler(handler)
    root.addHandler(JobLog())


def name_isolated_loggers() -> None:
    """From now on, note in a job's log each logger that keeps the job's lines from the root logger."""
    call_handlers = logging.Logger.callHandlers
    named: WeakKeyDictionary[object, set[str]] = WeakKeyDictionary()

    # A handler on these loggers would miss later ones, and would switch off `logging.lastResort` for them.
    @functools.wraps(call_handlers)
    def note_and_call(logger: logging.Logger, record: logging.LogRecord) -> None:
        watch = watch_here()
        if watch is not None and watch.keeps_log and (name := _find_isolated(logger)) is not None:
            names = named.setdefault(watch, set())
            if name not in names:
                names.add(name)
                JobLog().emit(logging.LogRecord("dibs.job", logging.INFO, "", 0, _NOT_KEPT, (name,), None))
        call_handlers(logger, record)

    setattr(logging.Logger, "callHandlers", note_and_call)  # noqa: B010 -- type checkers refuse the assignment


def _find_isolated(logger: logging.Logger) -> str | None:
    """Return the name of the logger at which this one's records stop before they reach the job's log."""
    while logger.parent is not None and not any(isinstance(handler, JobLog) for handler in logger.handlers):
        if not logger.propagate:
            return logger.name
        logger = logger.parent
    return None


def _is_configured(root: logging.Logger) -> bool:
    loggers = _loggers(root)
    heard = [handler for one in loggers for handler in one.handlers if not isinstance(handler, logging.NullHandler)]
    return root.level != logging.WARNING or bool(heard)


def _on_stderr(root: logging.Logger) -> logging.Handler:
    root.setLevel(logging.INFO)
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(TextFormatter())
    return handler


class JobLog(logging.Handler):
    """Hands records to the run that they are of. Takes no lock: an interrupted job can't leave one behind."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter(FORMAT))

    def createLock(self) -> None:  # noqa: N802 -- the name is logging's
        """Make none."""
        self.lock = None

    def handle(self, record: logging.LogRecord) -> bool:
        """Keep a record, should it be of a job."""
        self.emit(record)
        return True

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a record, should it be of a job."""
        watch = watch_here()
        if watch is None or not watch.keeps_log:
            return
        try:
            text = self.format(record)
        except Exception as error:  # noqa: BLE001 -- the values' own conversions run here, and may raise anything
            text = f"{record.levelname} a line that can't be formatted: {type(error).__name__}"
        watch.log([_shown(line) for line in text.splitlines()[-LOG_LINES:]])


class SavedLogging:
    """The logging configuration as it is when this object is created, to undo what would silence later jobs."""

    def __init__(self) -> None:
        self._root = logging.getLogger()
        #: `dictConfig` disables all existing loggers by default; this one shows that it has.
        self.probe = logging.getLogger("dibs.job")
        self._handlers, self._level = self._root.handlers.copy(), self._root.level
        self._disabled_level = self._root.manager.disable
        self._disabled = {logger for logger in _loggers(self._root) if logger.disabled}

    def reattach(self) -> None:
        """Put back the handler that keeps the jobs' logs, and all others if none is left."""
        is_empty = not self._root.handlers
        for handler in self._handlers:
            if is_empty or isinstance(handler, JobLog):
                self._root.addHandler(handler)

    def restore(self) -> bool:
        """Enable the levels and loggers that were disabled, and tell whether there were any."""
        root = self._root
        has_levels = root.level > self._level or root.manager.disable != self._disabled_level
        disabled = [logger for logger in _loggers(root) if logger.disabled and logger not in self._disabled]
        has_loggers = root in disabled or self.probe in disabled
        root.setLevel(min(root.level, self._level))
        logging.disable(self._disabled_level)
        if has_loggers:  # a single disabled logger is the app's own choice
            for logger in disabled:
                logger.disabled = False
        return has_levels or has_loggers

    def adopt(self) -> bool:
        """Accept new handlers and a lower level, and tell whether there are any."""
        before = self._handlers, self._level
        self._handlers, self._level = self._root.handlers.copy(), self._root.level
        return (self._handlers, self._level) != before


def _loggers(root: logging.Logger) -> list[logging.Logger]:
    return [root, *(one for one in list(root.manager.loggerDict.values()) if isinstance(one, logging.Logger))]


class _Unheard(logging.StreamHandler[TextIO]):
    """Prints what no other handler gets, as Python itself does where a logger finds none."""

    def format(self, record: logging.LogRecord) -> str:
        return indented(super().format(record))

    def emit(self, record: logging.LogRecord) -> None:
        logger: logging.Logger | None = logging.getLogger(record.name)
        while logger is not None:
            if any(not isinstance(handler, (JobLog, _Unheard)) for handler in logger.handlers):
                return
            logger = logger.parent
        if logging.lastResort is not None and record.levelno >= logging.lastResort.level:
            super().emit(record)


def _shown(line: str) -> str:
    cut = line if len(line) <= _LINE_CHARACTERS else f"{line[: _LINE_CHARACTERS - 1]}…"
    return cut if cut.isprintable() else visible(cut)
