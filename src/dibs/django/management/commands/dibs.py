"""`manage.py dibs`: runs the `dibs` command with the project's settings and module path."""

import argparse
import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from dibs import Dibs, DibsError
from dibs.client.state import state_of
from dibs.django.application import DjangoApp
from dibs.django.config import is_dibs, is_test_run, project_directory, settings_module
from dibs.django.registry import app_for
from dibs.django.worker import LAUNCH_VARIABLE
from dibs.model.passwords import sealed
from dibs.system.children import replace_process
from dibs.system.parent_watch import run_tethered
from dibs.text.commands import MANAGE_VARIABLE

_DIBS = (sys.executable, "-P", "-m", "dibs")
_WITH_VALUE = "--backend|--configuration|--settings|--pythonpath|--verbosity"
_ONE_WORD = f"({_WITH_VALUE})=.*|-v[0-3]|--traceback|--no-color|--force-color|--skip-checks"


class Command(BaseCommand):
    """Every command of dibs."""

    help = "Run a command of dibs, such as worker, status or dead, for this project."
    # Only these checks, so that a broken view does not lock out the operator.
    requires_system_checks: Any = ("dibs",)
    _is_from_shell = False

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> Any:
        """Return a parser that takes Django's options from anywhere, and leaves the other words to dibs."""
        parser: Any = super().create_parser(prog_name, subcommand, **kwargs)
        parser.usage = "%(prog)s COMMAND [options]"  # the `create_parser` of django-configurations takes no keywords
        parser.add_argument("--backend", default="default", metavar="ALIAS", help="The alias in the TASKS setting.")
        parse = parser.parse_args

        def parse_args(args: Sequence[str]) -> Any:
            ours, theirs = _split(args)
            return parse(ours, argparse.Namespace(args=theirs))

        parser.parse_args = parse_args
        return parser

    def print_help(self, prog_name: str, subcommand: str) -> None:
        """Print Django's options, then the commands."""
        options = self.create_parser(prog_name, subcommand).format_help()
        commands = subprocess.check_output([*_DIBS, "--help"], text=True)
        self.stdout.write(f"{options}\n{commands}")  # at once, because `head` closes the pipe after the first part

    def run_from_argv(self, argv: list[str]) -> None:
        """Run from a shell, where the command may replace this process."""
        self._is_from_shell = True
        super().run_from_argv(argv)

    @sealed
    def handle(self, *args: str, **options: Any) -> None:
        """Run the command."""
        if not args or args[0] in {"-h", "--help"}:
            self.print_help("manage.py", "dibs")
            return
        app = _find_app(options["backend"])
        if args[0] in {"worker", "doctor"} and not options["skip_checks"]:
            self.check(tags=["dibs_schedules"])
        words, worker = list(args), _worker_options(args[1:] if args[0] == "worker" else ())
        if "*" in worker.queue and not worker.exclude_queue:  # the worker refuses that combination
            words = ["worker", *worker.others, *["--reload"] * worker.reload]
            worker.queue = [name for name in worker.queue if name != "*"] + _undeclared_queues(app)
        if words[0] == "worker" and options["verbosity"] > 1:
            words.insert(1, "--verbose")
        if words[0] == "enqueue":
            _qualify_task(words, app)
        launch = {"path": [str(Path(entry).absolute()) for entry in sys.path], "queues": worker.queue}
        environment = os.environ | {"DIBS_APP": app.import_path, LAUNCH_VARIABLE: json.dumps(launch)}
        environment[MANAGE_VARIABLE] = json.dumps(self._describe(app, options))
        if options["no_color"]:
            environment["NO_COLOR"] = "1"
        directory = project_directory() if worker.reload else None  # --reload watches the working directory
        sys.stdout.flush()
        if self._is_from_shell:  # signals must reach the worker itself
            connections.close_all()
            if directory is not None:
                os.chdir(directory)
            replace_process([*_DIBS, *words], environment)
        out, errors = (subprocess.PIPE if options.get(name) else None for name in ("stdout", "stderr"))
        run = run_tethered if words[0] == "worker" else subprocess.run
        ran = run([*_DIBS, *words], env=environment, cwd=directory, stdout=out, stderr=errors, text=True)
        self.stdout.write(ran.stdout or "", ending="")
        self.stderr.write(ran.stderr or "", ending="")
        if ran.returncode:
            raise CommandError(f"dibs {words[0]} exited with code {ran.returncode}.", returncode=ran.returncode)

    def _describe(self, app: DjangoApp, options: dict[str, Any]) -> dict[str, Any]:
        """Return how dibs must word its advice, so that a suggested command works where this one was typed."""
        started = sys.argv[0] if self._is_from_shell else "manage.py"
        if started.endswith("__main__.py"):
            program = ["python", "-m", "django"]
        else:
            program = ["python", started] if started.endswith(".py") else [Path(started).name]
        chosen = {name: options.get(name) for name in ("settings", "configuration", "pythonpath")}
        chosen["backend"] = None if app.alias == "default" else app.alias
        return {"program": program, "options": chosen, "setting": app.config.url_setting}


def _split(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return Django's words and those of dibs. `-v` is Django's only with a level."""
    ours: list[str] = []
    theirs: list[str] = []
    rest = list(words)
    while rest and rest[0] != "--":
        word = rest.pop(0)
        if rest and (re.fullmatch(_WITH_VALUE, word) or (word == "-v" and rest[0].isdecimal())):
            ours += [word, rest.pop(0)]
        else:
            (ours if re.fullmatch(f"{_WITH_VALUE}|{_ONE_WORD}", word) else theirs).append(word)
    return ours, theirs + rest


def _find_app(alias: str) -> DjangoApp:
    if is_test_run():
        raise CommandError("In a test, this command would use the real queue. Use dibs.django.app.drain().")
    if not settings_module():
        raise CommandError("Workers import the settings, so they must be a module. Set DJANGO_SETTINGS_MODULE.")
    try:
        app = app_for(alias)
    except ImproperlyConfigured as error:
        raise CommandError(error) from None
    if app.config.problem is not None:
        raise CommandError(f"(dibs.E001) {app.config.problem}")
    if not is_dibs(alias) and not app.listeners and all(name.startswith("dibs.") for name in app.tasks):
        raise CommandError(
            f"TASKS[{alias!r}] does not use dibs. Set its BACKEND to 'dibs.django.DibsBackend', or pass --backend."
        )
    return app


def _worker_options(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="dibs worker", usage=argparse.SUPPRESS, add_help=False)
    parser.add_argument("-q", "--queue", action="append", default=[])
    parser.add_argument("--exclude-queue", action="append")
    parser.add_argument("--reload", action="store_true")
    options, others = parser.parse_known_args(words)
    options.others = others
    return options


def _undeclared_queues(app: DjangoApp) -> list[str]:
    """Return the queues that only `using(queue_name=...)` names: their newest job is of a task of this project."""
    if app.config.queues:
        return []
    try:
        # On RabbitMQ, only an app without queues takes the names from the ledger.
        with closing(Dibs(app.url, **app.config.arguments)) as bare:
            state_of(bare).connection.locator = state_of(app).connection.locator
            names = {queue.name for queue in bare.control.queues()} - app.queue_names
            jobs = [job for name in names for job in bare.jobs(queue=name, limit=1).jobs]
    except DibsError as error:
        raise CommandError(f"-q '*' cannot list the queues. {error}") from None
    return [job.queue for job in jobs if job.task in app.tasks or apps.get_containing_app_config(job.task or "")]


def _qualify_task(words: list[str], app: DjangoApp) -> None:
    """Put the app before the task's name, which is the first word that is not an option or an option's value."""
    for index, word in enumerate(words[1:], 1):
        if not word.startswith("-") and not re.fullmatch(r"--\w+", words[index - 1]):
            if ":" not in word:
                # A dot would begin the task's name, so the settings are left to their variable.
                path, _, settings = app.import_path.partition("@")
                settings_class = settings.partition("@")[2]
                words[index] = f"{path}@@{settings_class}.{word}" if settings_class else f"{path}.{word}"
            return
