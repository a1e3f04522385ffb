"""Keeps a private job's exception and arguments out of the lines that Django itself logs during the job.

The filters belong to the loggers, so they apply before every handler, the admins' mail and Sentry.
"""

import logging
import threading
from contextvars import copy_context

from dibs.current import RUNNING, message_of

#: These log the exception of a failed task, and that of a signal's receiver, whose context is the task's.
_LOGGERS = ("django.tasks", "django.dispatch")
#: Seconds that a job waits for the handlers of a line, such as a mail.
_HANDLER_TIMEOUT = 60.0


def protect_private_jobs() -> None:
    """Filter Django's loggers in this process. Safe to call twice."""
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(_hide_exception)


def _hide_exception(record: logging.LogRecord) -> bool:
    """Replace a private job's record that has an exception with one that has none."""
    job = RUNNING.get(None)
    if job is None or not record.exc_info or not message_of(job).is_private:
        return True
    record.exc_info = record.exc_text = None
    if isinstance(record.args, tuple):
        record.args = tuple(type(each).__name__ if isinstance(each, BaseException) else each for each in record.args)
    # Sentry can attach the current stack to a line. The variables of this thread's stack hold the arguments.
    handle = logging.getLogger(record.name).handle
    thread = threading.Thread(target=copy_context().run, args=(handle, record), name="dibs-private-log", daemon=True)
    thread.start()
    thread.join(_HANDLER_TIMEOUT)
    return False
