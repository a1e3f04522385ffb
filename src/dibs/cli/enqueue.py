"""`dibs enqueue`: enqueue a job."""

import argparse
import json
import logging
import os
from decimal import Decimal
from itertools import cycle
from typing import Any

import msgspec

from dibs.cli.input.amounts import read_seconds
from dibs.cli.input.arguments import open_app
from dibs.errors import BadArguments, UnknownTask
from dibs.model.body import Unreadable
from dibs.task import AnyTask
from dibs.text.commands import shell
from dibs.text.escaping import trimmed
from dibs.text.spelling import full_task_name
from dibs.worker.other_apps import advise_unknown, find_other_apps

#: An error repeats at most so many characters of an argument.
_SHOWN = 200

DESCRIPTION = """\
Enqueue one job and print its id.

Arguments are JSON, so a string needs its own quotes. A number for a Decimal
keeps the digits that you typed.
"""
EPILOG = """\
examples:
  dibs enqueue tasks:app.resize '"a.png"' 200
  dibs enqueue tasks:app.resize '"a.png"' --kw width=200 --delay 60
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("task", metavar="module:app.task", help="the app, and the task's short or full name")
    parser.add_argument("args", nargs="*", metavar="JSON", help="positional arguments of the task")
    parser.add_argument(
        "--kw", action="append", default=[], metavar="NAME=JSON", help="a keyword argument; repeatable"
    )
    parser.add_argument("--delay", type=read_seconds, metavar="SECONDS", help="delay before the job can start")
    parser.add_argument("--queue", help="the queue (default: the task's queue)")
    parser.add_argument("--id", help="the job id (default: a new one)")
    parser.add_argument("--url", help="broker URL (default: the app's URL)")


def run(options: argparse.Namespace) -> int:
    """Enqueue the job and print its id."""
    drive, place = os.path.splitdrive(options.task.lstrip())
    module, colon, rest = place.partition(":")
    attribute, dot, name = rest.partition(".")
    if not (colon and dot and name):
        raise UnknownTask(f"{options.task!r} does not name a task. Write module:app.task, e.g. shop:app.resize.")
    args = [_read_json(text, f"Argument {number}") for number, text in enumerate(options.args, 1)]
    kwargs = dict(_read_keyword(text) for text in options.kw)
    options.app = f"{drive}{module}:{attribute}"
    with open_app(options, enqueues=True) as app:
        try:
            task = app.get_task(full_task_name(name, app.tasks))
        except UnknownTask as error:
            raise UnknownTask(f"{error} {advise_unknown(name, app.tasks, find_other_apps(app))}".rstrip()) from None
        args, kwargs = _with_exact_decimals(task, args, kwargs)
        task = task.using(queue=options.queue, delay=options.delay, id=options.id)
        print(task.enqueue(*args, **kwargs).id)
    return 0


def _read_keyword(text: str) -> tuple[str, object]:
    name, equals, value = text.partition("=")
    if not equals:
        raise BadArguments(f"--kw {text!r}: write NAME=JSON, e.g. --kw width=200.")
    return trimmed(name), _read_json(trimmed(value), f"--kw {name}")


class _Typed(float):
    """A JSON number with a fraction or exponent, which remembers its digits."""

    def __init__(self, digits: str) -> None:
        self.digits = digits


def _read_json(text: str, what: str) -> Any:
    try:
        return json.loads(text, parse_float=_Typed)
    except RecursionError:
        raise BadArguments(f"{what} is nested too deeply.") from None
    except json.JSONDecodeError as error:
        hint = ""
        if text[error.pos : error.pos + 1] in set("“”„‘’'"):
            hint = ' JSON needs straight double quotes (").'
        elif text[:1] not in {"[", "{", '"'} and len(text) <= _SHOWN:
            hint = f" A string needs its quotes: {shell(json.dumps(text, ensure_ascii=False))}"
        shown = text if len(text) <= _SHOWN else f"{text[:_SHOWN]}…"
        raise BadArguments(f"{what} is not valid JSON: {shown!r} ({error}).{hint}") from None
    except ValueError:
        raise BadArguments(f"{what} has a number with too many digits.") from None


def _with_exact_decimals(task: AnyTask, args: list[Any], kwargs: dict[str, Any]) -> Any:
    """Return `[args, kwargs]` with the typed digits, as text, wherever the task will read a `Decimal`.

    Where it will read bytes, their text is decoded.
    """

    def restore(typed: Any, read: Any) -> Any:
        if isinstance(typed, _Typed):
            return typed.digits if isinstance(read, Decimal) else float(typed)
        if isinstance(typed, str) and isinstance(read, bytes | bytearray):
            return read
        if isinstance(typed, list):
            items = read if isinstance(read, list | tuple) and read else [None]  # a set may have become shorter
            return list(map(restore, typed, cycle(items)))
        if isinstance(typed, dict):
            named = {str(key): value for key, value in read.items()} if isinstance(read, dict) else {}
            return dict(zip(typed, map(restore, typed.values(), map(named.get, typed)), strict=True))
        return typed

    def fields(value: Any) -> Any:
        if not hasattr(value, "model_dump"):
            return str(value)
        if getattr(value, "__pydantic_root_model__", False):
            return value.root
        # Not `model_dump`: a pydantic model may write other names and types than it reads.
        return {
            key: getattr(value, name)
            for name, field in type(value).model_fields.items()
            for key in (name, *getattr(field.validation_alias, "choices", [field.validation_alias]))
            if isinstance(key, str)
        }

    try:
        restored_args, restored_kwargs = restore([args, kwargs], None)
        producer = logging.getLogger("dibs.producer")  # it would say that a plain `Secret` is stored
        producer.disabled = task.signature._needs_key  # noqa: SLF001 -- not public
        try:
            decoded = task.signature.decode(json.dumps({"args": restored_args, "kwargs": restored_kwargs}).encode())
        except BadArguments, Unreadable:  # the enqueue says why
            return restored_args, restored_kwargs
        finally:
            producer.disabled = False
        read = msgspec.to_builtins(decoded, builtin_types=(Decimal, bytes, bytearray), enc_hook=fields)
        return restore([args, kwargs], read)
    except RecursionError:
        raise BadArguments("The arguments are nested too deeply.") from None
