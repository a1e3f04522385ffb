"""The argument parser of every command: it cleans values, and accepts options anywhere among the arguments."""

import argparse
import functools
import itertools
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from dibs.cli.input.padding import ID_OPTIONS, QUEUE_OPTIONS
from dibs.errors import BadOption
from dibs.model.message import now_ms
from dibs.model.url import mask
from dibs.text.commands import shell
from dibs.text.escaping import trimmed, visible
lazy from dibs.model.parsing.times import parse_time
lazy from dibs.text.manual import describe_manual

#: The messages of `dibs send` are data. The dashboard's files are looked up as typed first.
_VERBATIM = frozenset({"texts", "token", "password"})
#: The most words of a time: Thu 24 Dec 2026 at 2 am CET.
_TIME_WORDS = 8


class Parser(argparse.ArgumentParser):
    """An `ArgumentParser` for values as people type and paste them. Its errors never show a password."""

    def __init__(self, **settings: Any) -> None:
        settings["formatter_class"] = argparse.RawDescriptionHelpFormatter
        super().__init__(**settings)
        self._may_intermix = True
        #: The command that runs if the words name none.
        self.default_command = ""
        self.commands: Mapping[str, Parser] = {}
        #: Advice for the options of other queues, by a pattern for the whole word.
        self.foreign_options: Mapping[str, str] = {"-A.*": "Name the app with --app module:app."}
        #: The last line of each error.
        self.advice = ""
        #: Whether this parses `dibs` itself, whose help ends with the place of the manual.
        self.is_main = False
        self._words: Sequence[str] = ()

    def add_argument(self, *names: Any, **settings: Any) -> argparse.Action:
        """Add an argument whose values are cleaned before they are read. That includes a default that is text."""
        action = super().add_argument(*names, **settings)
        if action.nargs != 0 and action.dest not in _VERBATIM:
            action.type = _cleaning(settings.get("type", str), action.dest)
        return action

    def add_subparsers(self, **settings: Any) -> Any:
        """Add commands. argparse cannot intermix those, so each command's own parser does it."""
        self._may_intermix = False
        commands: Any = super().add_subparsers(**settings)
        self.commands = commands.choices
        return commands

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Parse the words, also if an option interrupts a list of arguments."""
        if self.default_command and self._lacks_command(args):
            args = [self.default_command, *args]
        if args and args[0] not in self.commands:
            self._suggest_group(args[0])
        if self._may_intermix:
            self._words = args or ()
        self._suggest_quotes(args or [])
        self._suggest_state(args or [])
        options, rest = super().parse_known_args(args, namespace)
        if not rest or not self._may_intermix:
            return options, rest
        self._may_intermix = False  # it calls this method
        try:
            # Words that are left over are refused here, so that the usage lists this command's options.
            return self.parse_intermixed_args(args), list[str]()
        finally:
            self._may_intermix = True

    def _suggest_group(self, word: str) -> None:
        """Refuse a command that lacks the name of its group, such as `replay` for `dead replay`."""
        if meant := [f"'{group.prog} {word}'" for group in self.commands.values() if word in group.commands]:
            self.error(f"No command {word!r}. Did you mean {' or '.join(meant)}?")

    def _suggest_quotes(self, words: Sequence[str]) -> None:
        """Refuse a time or an age that the shell has split, such as `--from yesterday 2am`."""
        metavars = {flag: action.metavar for action in self._actions for flag in action.option_strings}
        for position, word in enumerate(words, 1):
            flag, *value = word.split("=", 1)
            value += itertools.takewhile(lambda each: each[:1] != "-", words[position : position + _TIME_WORDS])
            if len(value) < 2:
                continue
            # After a complete age, a word such as "3d" may be a queue.
            is_open = metavars.get(flag) == "TIME" or (metavars.get(flag) == "AGE" and value[0][-1:].isdigit())
            if is_open and (meant := _join_time(value)):
                self.error(f"A value with spaces needs quotes: {flag} {shell(meant)}")

    def _suggest_state(self, words: Sequence[str]) -> None:
        """Refuse `--state` if this command has only `--status`, and the reverse."""
        given = {word.partition("=")[0] for word in itertools.takewhile("--".__ne__, words)}
        for wrong, right in itertools.permutations(("--state", "--status")):
            if wrong in given - self._option_string_actions.keys() and right in self._option_string_actions:
                self.error(f"unrecognized arguments: {wrong}. Instead, use {right}.")

    def _lacks_command(self, words: Sequence[str]) -> bool:
        if any(word in self.commands or word in {"-h", "--help"} for word in words):
            return False
        return not words or words[0].startswith("-") or "=" in words[0]  # any other word may be a misspelt command

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        """Return the help. The manual's path is not in the epilog, where argparse would expand a `%` in it."""
        return super().format_help(formatter) + (f"\n{describe_manual()}" if self.is_main else "")

    def error(self, message: str) -> NoReturn:
        """Print the usage and the message, and exit with 2."""
        hint = "" if message.isprintable() else " (remove the invisible character, such as a Windows line end)"
        for pattern, advice in self.foreign_options.items():
            if any(re.fullmatch(pattern, word) for word in self._words):
                hint += f"\n{advice}"
        super().error(visible(mask(message)) + hint + f"\n{self.advice}" * bool(self.advice))


def _join_time(words: Sequence[str]) -> str | None:
    """Return the longest time or age that consists of the first two or more words."""
    for count in range(len(words), 1, -1):
        text = " ".join(words[:count])
        with suppress(BadOption):
            parse_time(text, now=now_ms(), zone=None)
            return text
    return None


def _cleaning(read: Callable[[str], Any], option: str) -> Callable[[str], Any]:
    @functools.wraps(read, updated=())  # argparse names the type in its errors
    def clean_and_read(text: str) -> Any:
        return read(_clean(text, option))

    return clean_and_read


def _clean(text: str, option: str) -> str:
    if option not in {*QUEUE_OPTIONS, *ID_OPTIONS, "task", "reason", "terms", "schedules", "limit_name"}:
        return trimmed(text)
    if any("\ud800" <= sign <= "\udfff" for sign in text):
        raise argparse.ArgumentTypeError(f"{text!r} is not UTF-8 text.")
    # An ordinary space may belong to a name, and any character to an id from another client. `dibs.cli.input.padding`
    # and `dibs.text.spelling` decide once the existing names are known.
    return text if option in ID_OPTIONS or (text.isprintable() and option != "reason") else trimmed(text)
