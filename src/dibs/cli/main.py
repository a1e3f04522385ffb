"""`dibs`: parses the command line, runs the command, and turns an error into one line and an exit code.

Only the command that runs is imported. `dibs.cli.commands` has the table.
"""

import argparse
import atexit
import codecs
import gc
import io
import json
import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import redirect_stderr
from importlib import import_module
from typing import TextIO
lazy import logging

from dibs.cli.commands import COMMANDS, list_commands
from dibs.cli.input.parser import Parser
from dibs.cli.output.formatting import cut
from dibs.errors import (
    BrokerError,
    DibsError,
    JobFailed,
    ResultCancelled,
    ResultError,
    ResultNotKept,
    ResultPending,
    UsageError,
)
from dibs.model.passwords import sealed
from dibs.model.url import mask
from dibs.text.escaping import visible
from dibs.version import VERSION
lazy from dibs.cli.input.option_order import advise_order
lazy from dibs.system.console import is_reader_gone

_DESCRIPTION = """\
A work queue for Python, on SQLite, PostgreSQL or RabbitMQ.
For the options of a command, run: dibs COMMAND --help
"""
_EPILOG = """\
environment:
  DIBS_URL  the broker, unless --url or the app names one (default: dibs.db)
  DIBS_APP  the app as module:app, unless the command names one
"""

#: The most characters of a failed job's error in the command's last line.
_LONGEST_FAILURE = 300
#: The exit code for each reason why a job has no result.
_NO_RESULT: tuple[tuple[type[ResultError], int], ...] = (
    (ResultCancelled, 6),
    (ResultPending, 7),
    (ResultNotKept, 8),
)
#: New objects until the collector looks for cycles.
_COLLECT_AFTER = 50_000
_NEVER_EMPTY = {"url": "--url", "app": "--app or DIBS_APP", "start": "--from", "end": "--to"}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code."""
    try:
        return _run(arguments)
    except Exception:  # noqa: BLE001 -- reported as Python would, but without passwords
        with redirect_stderr(io.StringIO()) as report:
            sys.excepthook(*sys.exc_info())  # pyright: ignore[reportArgumentType]
        print(mask(report.getvalue()), end="", file=sys.stderr)
        return 1


@sealed
def _run(arguments: Sequence[str] | None) -> int:
    # Skips Python's garbage collection at exit, which takes a fifth of a short command's time.
    atexit.register(gc.freeze)
    if arguments is None:  # the process is ours. Collections among its modules would take another twentieth.
        gc.set_threshold(_COLLECT_AFTER)
    sys.stdout, sys.stderr = sys.stdout or _nowhere(), sys.stderr or _nowhere()
    codecs.register_error("dibs-escape", _escape)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="dibs-escape")  # a character that the encoding lacks is not an error
    words = sys.argv[1:] if arguments is None else list(arguments)
    try:
        options = _parse(words)
    except KeyboardInterrupt:  # while the command is imported
        return 130
    complain = _log if getattr(options, "log", "text") == "json" else _complain
    try:
        _refuse_empty(options)
        code = int(options.run(options))
        sys.stdout.flush()
        return code
    except JobFailed as error:  # the task's message can have any length, and is already printed in full
        return complain(cut(str(error), _LONGEST_FAILURE), 5)
    except ResultError as error:
        return complain(error, next((code for kind, code in _NO_RESULT if isinstance(error, kind)), 2))
    except DibsError as error:
        return complain(error, 1 if isinstance(error, BrokerError) else 2)
    except KeyboardInterrupt:
        return 130
    except OSError as error:
        has_read_enough = is_reader_gone(error, sys.stdout)
        _drop_output()
        return 0 if has_read_enough else complain(error, 1)


def _refuse_empty(options: argparse.Namespace) -> None:
    """Raise `UsageError` for an empty value, as from an undefined variable, whose default would reach other jobs."""
    for name, source in _NEVER_EMPTY.items():
        if getattr(options, name, None) == "":
            raise UsageError(f"{source} is empty. Give it a value, or leave it out.")


def _escape(error: UnicodeError) -> tuple[str, int]:
    """Return the characters that an encoding lacks as JSON escapes, so that a printed body or result stays JSON."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def _nowhere() -> TextIO:
    """Return a replacement for a closed stream (`>&-`)."""
    return open(os.open(os.devnull, os.O_WRONLY), "w", closefd=False)  # it has no path


def _drop_output() -> None:
    """Discard the unwritten output. Otherwise Python reports the error again when it flushes at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _parse(words: Sequence[str]) -> argparse.Namespace:
    parser = _parser(_needed_commands(words))
    begins_with_option = words and words[0].startswith("-") and words[0] not in {"-h", "--help", "--version", "--"}
    if begins_with_option and (advice := advise_order(words)):
        parser.exit(2, f"dibs: {visible(mask(advice))}\n")
    return parser.parse_args(words)


def _needed_commands(words: Sequence[str]) -> Iterable[str]:
    """Return the commands to import. A mistake needs them all, because its error lists them or suggests a verb."""
    if not words or words[0] in {"-h", "--help", "--version"}:
        return ()
    return words[:1] if words[0] in COMMANDS else COMMANDS


def _parser(names: Iterable[str] = COMMANDS) -> argparse.ArgumentParser:
    """Return a parser that accepts these commands. Its help lists all commands."""
    parser = Parser(
        prog="dibs",
        usage="%(prog)s [-h] [--version] COMMAND ...",
        description=_DESCRIPTION,
        epilog=_EPILOG,
        add_help=False,
    )
    parser.is_main = True
    # The usage names both options. A section for them would push the commands off a screen of 50 lines.
    parser.add_argument("-h", "--help", action="help", help=argparse.SUPPRESS)
    parser.add_argument("--version", action="version", version=f"dibs {VERSION}", help=argparse.SUPPRESS)
    commands = parser.add_subparsers(
        prog="dibs",
        title="commands",
        description=list_commands(),
        help=argparse.SUPPRESS,  # argparse's own list has no groups
        metavar="COMMAND",
        required=True,
    )
    for name in names:
        module = import_module(f"dibs.cli.{name}")
        epilog = getattr(module, "EPILOG", None)
        command = commands.add_parser(name, help=COMMANDS[name], description=module.DESCRIPTION, epilog=epilog)
        command.set_defaults(run=getattr(module, "run", None))
        module.configure(command)
    return parser


def _complain(error: Exception | str, code: int) -> int:
    print(f"dibs: {visible(mask(str(error)))}", file=sys.stderr)
    return code


def _log(error: Exception | str, code: int) -> int:
    """Log the error, so that a worker's JSON log has the reason for its exit."""
    logging.getLogger("dibs.worker").critical("%s", visible(mask(str(error))))
    return code
