"""Searches for a password in all that Sentry, a debugger or a log can learn from an error."""

import contextlib
import json
import logging
import pickle
import traceback

import sentry_sdk
from sentry_sdk.transport import Transport

#: In two parts, because reports quote source lines.
PASSWORD = "tell" + "tale7"


class _Kept(Transport):
    def __init__(self):
        super().__init__()
        self.events = []

    def capture_envelope(self, envelope):
        self.events.append(envelope.get_event())


def chain(error, seen=()):
    """Yield the error and all that it refers to, also those that a traceback does not show."""
    if isinstance(error, BaseException) and not any(error is each for each in seen):
        yield error
        for other in (error.__cause__, error.__context__, *getattr(error, "exceptions", ()), *error.args):
            yield from chain(other, (*seen, error))


def _is_ours(module):
    return module.partition(".")[0] not in {"tests", "__main__", "django"} and not module.startswith("test_")


def leaks(error):
    """Return the places of an error that have the password. The frames of the test do not count."""
    transport, shown = _Kept(), []
    client = sentry_sdk.Client("http://key@127.0.0.1/1", transport=transport, default_integrations=False)
    for each in chain(error):
        shown.append((type(each).__name__, f"{each} {each.args} {vars(each)}"))
        with contextlib.suppress(pickle.PicklingError, TypeError):
            shown.append(("pickle", repr(pickle.dumps(each))))
        for frame, _ in traceback.walk_tb(each.__traceback__):
            if _is_ours(frame.f_globals["__name__"]):
                shown += [
                    (f"{frame.f_code.co_qualname}: {name}", repr(value)) for name, value in frame.f_locals.items()
                ]
        client.capture_event(*sentry_sdk.utils.event_from_exception(each, client.options))
    client.close()
    assert transport.events
    for event in transport.events:
        for value in event["exception"]["values"]:
            frames = [frame for frame in value.get("stacktrace", {}).get("frames", []) if _is_ours(frame["module"])]
            shown += [(f"Sentry: {frame['function']}", json.dumps(frame)) for frame in frames]
    return sorted({place for place, text in shown if PASSWORD in text})


class Watcher(logging.Handler):
    """Collects the leaks of log records."""

    def __init__(self):
        super().__init__()
        self.leaks = []

    def emit(self, record):
        if PASSWORD in f"{record.getMessage()} {vars(record)}":
            self.leaks.append(record.msg)
        if record.exc_info and record.exc_info[1]:
            self.leaks += leaks(record.exc_info[1])
