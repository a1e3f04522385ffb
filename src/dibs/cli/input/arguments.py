"""The options that several commands share, the app that they name, and confirmations."""

import argparse
import logging
import os
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress

from dibs.app import Dibs
from dibs.brokers.contract import Broker, known_queues
from dibs.brokers.url import scheme_of
from dibs.cli.input.padding import has_padding, remove_padding
from dibs.cli.output.location import broker_advice, with_broker
from dibs.client.state import state_of
from dibs.errors import LedgerUnavailable, StoreUnusable, UnknownJob, UnknownQueue, UnknownSchedule, UsageError
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import now_ms
from dibs.operations.actions.audit import acting
from dibs.text.commands import url_setting
from dibs.text.escaping import trimmed, visible
lazy from dibs.cli.output.catching_up import catching_up
lazy from dibs.model.parsing.ranges import Range, read_range
lazy from dibs.operations.actions.impact import describe_namespaces
lazy from dibs.operations.reports.status import ping_workers
lazy from dibs.worker.loading import load_app

#: The exit code when the user does not confirm.
DECLINED = 3
#: Seconds that a command waits for the broker. It is short, because a user is waiting.
_TIMEOUT = 5.0
#: A larger count means the same, but overflows in system calls.
_LARGEST_COUNT = 10**15


def add_broker(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the broker."""
    parser.add_argument("--url", help="broker URL (default: the app's URL, $DIBS_URL or dibs.db)")
    parser.add_argument(
        "--app", default=os.environ.get("DIBS_APP"), help="the app as module:app (default: $DIBS_APP)"
    )


def add_json(parser: argparse.ArgumentParser) -> None:
    """Add `--json`, for a command that prints data."""
    parser.add_argument("--json", action="store_true", help="print JSON")


def add_verb(
    verbs: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    summary: str,
    description: str,
    *,
    has_json: bool = False,
) -> argparse.ArgumentParser:
    """Add a verb to a command that also works without one. Shared options count before and after the verb."""
    verb = verbs.add_parser(name, help=summary, description=description)
    add_broker(verb)
    if has_json:
        add_json(verb)
    for action in verb._actions:  # noqa: SLF001 -- a verb's default would replace the value before the verb
        action.default = argparse.SUPPRESS
    return verb


def add_terms(parser: argparse.ArgumentParser) -> None:
    """Add the search by tags."""
    parser.add_argument(
        "terms",
        nargs="*",
        default=[],
        metavar="TAG=VALUE",
        help="only jobs with this tag; 'TAG=PREFIX*' matches a prefix",
    )


def add_range(parser: argparse.ArgumentParser, default: str) -> None:
    """Add `--from` and `--to`, which `typed_range` reads. `default` describes the start without `--from`."""
    parser.add_argument(
        "--from",
        dest="start",
        metavar="TIME",
        help=f"the start, in your time zone: 02:00, 'yesterday 2am', '2026-12-24 02:00', 3h (default: {default})",
    )
    parser.add_argument("--to", dest="end", metavar="TIME", help="the end, written like --from (default: now)")


def typed_range(options: argparse.Namespace, default: float | None) -> Range:
    """Return the range of `--from` and `--to`. Without `--from` it is `default` seconds long; None is unlimited.

    Raises:
        BadOption: a time is invalid or ambiguous, or the range is empty.
    """
    return read_range(options.start, options.end, now=now_ms(), default=default)


def add_yes(parser: argparse.ArgumentParser) -> None:
    """Add `--yes`, for a destructive command."""
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")


def find_app(options: argparse.Namespace) -> Dibs:
    """Return the named app, or an app without tasks whose default file is in the working directory."""
    if options.app:
        return load_app(options.app)
    app = Dibs()
    state_of(app).connection.home = None
    return app


@contextmanager
def open_app(options: argparse.Namespace, *, timeout: float = _TIMEOUT, enqueues: bool = False) -> Iterator[Dibs]:
    """Yield the named app, or an app without tasks, and close it afterwards.

    Spaces around the names in `options` are removed here, so read them inside the block.

    Args:
        options: the command's options.
        timeout: seconds to wait for the broker.
        enqueues: create a missing file that a URL or the app names. Other commands must not, or a typo would look
            like an empty broker.

    Raises:
        UsageError: the broker exists only in this process.
    """
    logging.getLogger("dibs").addHandler(logging.NullHandler())  # a failure is raised, so it needs no log line
    app = find_app(options)
    state_of(app).connection.shows_all_apps = not options.app
    state_of(app).is_in_command = True
    is_guess = not (options.app or options.url or "DIBS_URL" in os.environ)  # no worker may look in this directory
    app.use(options.url, may_create=None if enqueues and not is_guess else False, patience=timeout)
    warnings = show_warnings()
    try:
        require_shared(app.url)
        if has_padding(options):
            remove_padding(options, app.broker, creates=enqueues)
        with acting("cli"):
            yield app
    except (UnknownJob, UnknownQueue, UnknownSchedule) as error:
        error.args = (with_broker(str(error), app), *error.args[1:])
        raise
    except StoreUnusable as error:
        if is_guess:
            error.args = (str(error) + broker_advice(options), *error.args[1:])
        raise
    finally:
        logging.getLogger("dibs.producer").removeHandler(warnings)
        app.close()


def show_warnings() -> logging.Handler:
    """Print a producer's warnings, unless the app has configured logging. Return the handler to remove afterwards."""
    warnings = logging.StreamHandler()
    warnings.setFormatter(logging.Formatter("dibs: %(message)s"))
    if not logging.getLogger().handlers:
        logging.getLogger("dibs.producer").addHandler(warnings)
    return warnings


def require_shared(url: str) -> None:
    """Raise `UsageError` for a broker that exists only inside one process.

    The URL decides, because `capabilities` connects, and some commands must start while the server is down.
    """
    if not scheme_of(url).is_shared:
        raise UsageError(
            "memory:// exists only inside one process, so a command cannot reach it. "
            f"Name another broker with --url or {url_setting()}."
        )


def require_queues(app: Dibs, names: Collection[str] = ()) -> None:
    """Check that the command has queues to work on: from `names`, from the app, or from the broker's list.

    Raises:
        UsageError: neither `names` nor the app has a queue, and the broker cannot list its queues.
    """
    if not names and not app.declared() and not app.broker.capabilities.lists_queues:
        raise UsageError(
            f"{app.broker.location} can't list its queues. Name a queue, or the app (--app or DIBS_APP)."
        )


def find_queues(app: Dibs, names: Collection[str] = ()) -> frozenset[str]:
    """Return `names` and the app's queues. If both are empty and the broker cannot list queues, use its ledger.

    Raises:
        UsageError: no queue was found.
    """
    found = app.queue_names.union(names)
    if (families := state_of(app).queues.families) or not found:
        with suppress(LedgerUnavailable), catching_up(app.broker.ledger):
            found = known_queues(app.broker, found | families)
    require_queues(app, found)
    return found


def find_workers(app: Dibs) -> list[WorkerInfo] | None:
    """Return the live workers, or None without a ledger and during an alarm."""
    return ping_workers(app.broker).known_workers


def has_terminal() -> bool:
    """Return whether standard input is a terminal, so that the command can prompt the user."""
    return sys.stdin is not None and sys.stdin.isatty()


def at_least_one(text: str) -> int:
    """Parse a count, which must be 1 or more."""
    if not text.isdecimal() or float(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r}: must be a whole number, 1 or more.")
    return int(min(float(text), _LARGEST_COUNT))


def read_queue(text: str) -> str:
    """Parse a queue name. A URL is refused, because its password would be shown and stored as part of the name."""
    if "://" in text:
        raise argparse.ArgumentTypeError("this is a URL, not a queue. Pass it with --url.")
    return text


def confirm(options: argparse.Namespace, question: str) -> bool:
    """Return whether the user confirms, with `--yes` or at a prompt. A prompt needs a terminal."""
    if options.yes:
        return True
    if not has_terminal():
        print(f"dibs: {question} There is no terminal to ask on. Confirm with --yes.", file=sys.stderr)
        return False
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)  # stdout may be a file that a program reads
    try:
        return trimmed(input()).lower() in {"y", "yes"}
    except EOFError, UnicodeDecodeError:
        return False


def confirm_removal(options: argparse.Namespace, question: str, broker: Broker, queues: Iterable[str]) -> bool:
    """Call `confirm` for a change to these queues. Without an app, first name the namespaces that it reaches."""
    if not options.app and broker.capabilities.lists_queues and (warning := describe_namespaces(queues)):
        print(f"dibs: {visible(warning)}", file=sys.stderr)
    return confirm(options, question)
