"""A job's own log: the lines that its thread or coroutine logs during a run are stored with the job.

The lines of a logger that does not propagate are not kept, because an app may isolate it to protect secrets. The
job's log names that logger instead. This module logs nothing itself, and in particular no arguments.
"""

import logging
from weakref import WeakKeyDictionary

from dibs.current import watch_here
from dibs.model.url import mask
from dibs.outcome import LOG_LINES
from dibs.text.escaping import visible
from dibs.text.logformat import FORMAT

#: The maximum length of a stored line, in characters.
_LINE_CHARACTERS = 500
_NOT_KEPT = "logger %r has propagate=False; only lines that reach the root logger are kept here"


class IsolatedLoggers:
    """Notes in a job's log each logger that keeps the job's lines from the root logger."""

    def __init__(self) -> None:
        self._named: WeakKeyDictionary[object, set[str]] = WeakKeyDictionary()

    def note(self, logger: logging.Logger) -> None:
        """Call this before a record of this logger goes to its handlers."""
        watch = watch_here()
        if watch is not None and watch.keeps_log and (name := _find_isolated(logger)) is not None:
            names = self._named.setdefault(watch, set())
            if name not in names:
                names.add(name)
                JobLog().emit(logging.LogRecord("dibs.job", logging.INFO, "", 0, _NOT_KEPT, (name,), None))


def _find_isolated(logger: logging.Logger) -> str | None:
    """Return the name of the logger at which this one's records stop before they reach the job's log."""
    while logger.parent is not None and not any(isinstance(handler, JobLog) for handler in logger.handlers):
        if not logger.propagate:
            return logger.name
        logger = logger.parent
    return None


class JobLog(logging.Handler):
    """Passes each record to the run that logged it. It takes no lock, so an interrupted job cannot leave one held."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter(FORMAT))

    def createLock(self) -> None:  # noqa: N802 -- the name is logging's
        """Create no lock."""
        self.lock = None

    def handle(self, record: logging.LogRecord) -> bool:
        """Store a record if a job logged it."""
        if self.filter(record):
            self.emit(record)
        return True

    def emit(self, record: logging.LogRecord) -> None:
        """Store a record if a job logged it."""
        watch = watch_here()
        if watch is None or not watch.keeps_log:
            return
        try:
            text = self.format(record)
        except Exception as error:  # noqa: BLE001 -- formatting calls the values' own methods, which may raise anything
            text = f"{record.levelname} a line that can't be formatted: {type(error).__name__}"
        watch.log([_shown(line) for line in mask(text).splitlines()[-LOG_LINES:]])


class SavedLogging:
    """A snapshot of the logging configuration, used to undo changes that would silence later jobs."""

    def __init__(self) -> None:
        self._root = logging.getLogger()
        #: `dictConfig` disables all existing loggers by default; this one shows that it has.
        self.probe = logging.getLogger("dibs.job")
        self._handlers, self._level = self._root.handlers.copy(), self._root.level
        self._disabled_level = self._root.manager.disable
        self._disabled = {logger for logger in all_loggers(self._root) if logger.disabled}

    def reattach(self) -> None:
        """Restore the handler that captures the jobs' logs, and all other handlers if none is left."""
        is_empty = not self._root.handlers
        for handler in self._handlers:
            if is_empty or isinstance(handler, JobLog):
                self._root.addHandler(handler)

    def restore(self) -> bool:
        """Enable the levels and loggers that were disabled, and return whether there were any."""
        root = self._root
        has_levels = root.level > self._level or root.manager.disable != self._disabled_level
        disabled = [logger for logger in all_loggers(root) if logger.disabled and logger not in self._disabled]
        has_loggers = root in disabled or self.probe in disabled
        root.setLevel(min(root.level, self._level))
        logging.disable(self._disabled_level)
        if has_loggers:  # a single disabled logger is the app's own choice
            for logger in disabled:
                logger.disabled = False
        return has_levels or has_loggers

    def adopt(self) -> bool:
        """Accept new handlers and a lower level, and return whether there are any."""
        before = self._handlers, self._level
        self._handlers, self._level = self._root.handlers.copy(), self._root.level
        return (self._handlers, self._level) != before


def all_loggers(root: logging.Logger) -> list[logging.Logger]:
    """Return the root logger, then all others."""
    return [root, *(one for one in list(root.manager.loggerDict.values()) if isinstance(one, logging.Logger))]


def _shown(line: str) -> str:
    cut = line if len(line) <= _LINE_CHARACTERS else f"{line[: _LINE_CHARACTERS - 1]}…"
    return cut if cut.isprintable() else visible(cut)
