"""Corrects a command line whose app or broker precedes the command, as in `celery -A shop worker`."""

import argparse
import os
from collections.abc import Sequence
from contextlib import suppress

from dibs.cli.commands import COMMANDS
from dibs.text.commands import command, is_under_manage
from dibs.worker.django_advice import USE_MANAGE, lacks_manage


def advise_order(words: Sequence[str]) -> str:
    """Return the error for words that begin with an option and name an app or a broker, or else ""."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    parser.add_argument("-A", "--app", nargs="?", const="module:app")
    parser.add_argument("-b", "--broker", "--url", nargs="?", const="URL", dest="url")
    with suppress(argparse.ArgumentError):
        given, rest = parser.parse_known_args(words)
        if given.app or given.url:
            name = next((word for word in rest if word in COMMANDS), "worker" if "beat" in rest or not rest else "")
            if not name:  # such as Celery's `inspect` or `flower`
                listing = command("", help=True)
                return f"The command comes before its app and options. List the commands with: {listing}"
            beat = "Schedules need no process of their own: every worker runs them. " * ("beat" in rest)
            return f"The command comes before its app and options. {beat}{_example(name, given.app, given.url)}"
    return ""


def _example(name: str, app: str | None, url: str | None) -> str:
    if is_under_manage():
        app = os.environ.get("DIBS_APP")
    if name == "worker":
        line = command(name, app or "module:app", url=url)
    elif name in {"enqueue", "move", "demo", "chaos"}:  # they name their app or broker in other ways
        line = command(name, help=True)
    else:
        line = command(name, app=app, url=url)
    return f"Write: {line}" + f"\n{USE_MANAGE}" * lacks_manage()
