"""Suggested commands are quoted for the user's shell."""

import json
import subprocess
import sys

import pytest

from dibs.system.shell import CommandPrompt, PosixShell, PowerShell, WindowsPowerShell, user_shell

WORDS = [
    "plain",
    "two words",
    "",
    "it's",
    '"Ada L"',
    "a&b|c>d^e",
    "%PATH%",
    "$HOME",
    "C:\\my shop\\",
    'a\\"b',
    "日本",
]


def test_the_shell_of_this_system_passes_each_word_unchanged():
    shell = CommandPrompt() if sys.platform == "win32" else PosixShell()
    program = [sys.executable, "-S", "-c", "import json, sys; print(json.dumps(sys.argv[1:]))"]

    output = subprocess.check_output(shell.join([*program, *WORDS]) + shell.comment + "a remark", shell=True)

    assert json.loads(output) == WORDS


def test_a_program_that_the_shell_of_this_system_starts_recognises_it():
    script = "from dibs.system.shell import user_shell; print(type(user_shell()).__name__)"
    shell = CommandPrompt() if sys.platform == "win32" else user_shell()

    output = subprocess.check_output(shell.join([sys.executable, "-c", script]), shell=True, text=True)

    assert output.strip() == type(shell).__name__


@pytest.mark.parametrize(
    ("shell", "words", "line"),
    [
        (CommandPrompt, ["dibs", "--url", r"sqlite:///C:\shop\dibs.db"], r"dibs --url sqlite:///C:\shop\dibs.db"),
        (CommandPrompt, ["dibs", "a b", "5%", 'say "a"'], 'dibs "a b" "5"%"" "say ""a"""'),
        (PowerShell, [r"C:\My Python\python.exe", "-m", "pip"], r"& 'C:\My Python\python.exe' -m pip"),
        (PowerShell, ["dibs", "$a", "@b", "c,d", "it's ‘e’", '"f"'], "dibs '$a' '@b' 'c,d' 'it''s ‘‘e’’' '\"f\"'"),
        (PowerShell, ["dibs", "a\x1bb"], r"dibs ('a' + [regex]::Unescape('\u001b') + 'b')"),
        (WindowsPowerShell, ["dibs", "", '"a b"', "a b\\"], 'dibs \'""\' \'"""a b"""\' \'"a b\\\\"\''),
    ],
)
def test_each_shell_of_windows_has_its_own_quotes(shell, words, line):
    assert shell().join(words) == line


@pytest.mark.parametrize("shell", [PosixShell, CommandPrompt, PowerShell, WindowsPowerShell])
def test_a_command_has_no_control_characters(shell):
    assert shell().join(["dibs", "a\x1b[2J\r\nb\u202e\U000e0001"]).isprintable()
