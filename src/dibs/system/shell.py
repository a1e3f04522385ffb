"""The syntax of the user's shell, for the commands that dibs suggests.

On Windows, the shell is the nearest one among this process's ancestors, or else cmd.exe. Elsewhere it is POSIX.
"""

import functools
import os
import re
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PureWindowsPath

lazy import psutil


class PosixShell:
    """bash, zsh and their relatives."""

    #: Goes between a command and a remark about it.
    comment = "  # "
    #: The program that removes a file.
    remove = "rm"
    #: Whether a pipeline can use `sed`.
    has_sed = True

    def join(self, words: Sequence[str]) -> str:
        """Return a command line that passes exactly these words. It has no control characters."""
        return " ".join(map(self.quote, words))

    def quote(self, word: str) -> str:
        """Return one argument."""
        if word.isprintable():
            return shlex.quote(word)
        # A control character would steer the terminal, and would not survive copying.
        printable = set(range(32, 127)) - set(b"'\\!")
        return "$'" + "".join(chr(byte) if byte in printable else f"\\{byte:03o}" for byte in os.fsencode(word)) + "'"


class CommandPrompt(PosixShell):
    """cmd.exe. It has no syntax for control characters, so a command only shows them."""

    comment = "  & rem "
    remove = "del"
    has_sed = False

    def quote(self, word: str) -> str:
        """Return one argument."""
        if re.fullmatch(r"[\w@+=:./\\-]+", word):
            return word
        shown = "".join(sign if sign.isprintable() else ascii(sign)[1:-1] for sign in word)
        # Variables are expanded even inside quotes, but none has a quote in its name.
        return "%".join(map(_quote_for_program, shown.split("%")))


class PowerShell(PosixShell):
    """PowerShell 7.3 and later."""

    has_sed = False

    def join(self, words: Sequence[str]) -> str:
        """Return a command line. A quoted program needs the call operator."""
        line = super().join(words)
        return f"& {line}" if len(words) > 1 and line.startswith(("'", "(")) else line

    def quote(self, word: str) -> str:
        """Return one argument."""
        if re.fullmatch(r"[\w/\\][\w=:./\\-]*|--?\w[\w=-]*", word):
            return word
        text = re.sub("['‘’‚‛]", r"\g<0>\g<0>", word)  # curly quotes end a string too
        if word.isprintable():
            return f"'{text}'"
        parts = (sign if sign.isprintable() else f"' + [regex]::Unescape('{_utf16(sign)}') + '" for sign in text)
        return f"('{''.join(parts)}')"


class WindowsPowerShell(PowerShell):
    """PowerShell 5.1, which is part of Windows. It does not escape an argument for the program that receives it."""

    def quote(self, word: str) -> str:
        """Return one argument."""
        is_damaged = not word or '"' in word or (" " in word and word.endswith("\\"))
        return super().quote(_quote_for_program(word) if is_damaged else word)


_BY_PROGRAM = {"cmd": CommandPrompt, "powershell": WindowsPowerShell, "pwsh": PowerShell, "bash": PosixShell}


@functools.cache
def user_shell() -> PosixShell:
    """Return the shell into which the user will paste a command."""
    if sys.platform == "win32":
        with suppress(psutil.Error, OSError):
            for ancestor in psutil.Process().parents():
                program = "".join(ancestor.cmdline()[:1])  # `name` fails under Wine
                if shell := _BY_PROGRAM.get(PureWindowsPath(program).stem.lower()):
                    return shell()
        return CommandPrompt()
    else:  # noqa: RET505 -- type checkers skip only a branch
        return PosixShell()


def find_users(path: str) -> str:
    """Return the command that shows which processes have a file open."""
    return "resmon" if sys.platform == "win32" else user_shell().join(["lsof", path])


def _quote_for_program(word: str) -> str:
    """Quote for the C runtime of Windows. A quote is doubled, because shells do not know the backslash before it."""
    return '"' + re.sub(r'(?<!\\)(\\+)(?="|\Z)', r"\1\1", word).replace('"', '""') + '"'


def _utf16(sign: str) -> str:
    return "\\u" + sign.encode("utf-16-be", "surrogatepass").hex(" ", 2).replace(" ", "\\u")
