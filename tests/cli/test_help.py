"""Help: it is there for every command, and costs next to nothing."""

import re
import shutil
import subprocess
import sys

import pytest

from dibs.cli.commands import COMMANDS as TABLE
from tests.cli.conftest import Shell
from tests.docs.reader import DOCS, ROOT
from tests.support.source_imports import EXTRAS

COMMANDS = [
    "worker",
    "send",
    "enqueue",
    "status",
    "top",
    "queues",
    "workers",
    "jobs",
    "job",
    "result",
    "cancel",
    "pause",
    "resume",
    "dead",
    "purge",
    "schedules",
    "limits",
    "doctor",
    "demo",
    "chaos",
]
VERBS = ["list", "show", "replay", "drop"]
#: What help has no need of. Together they cost several times as much as all that it does need.
NEEDLESS = {"asyncio", "pika", "sqlite3", "ssl", "logging", "subprocess", "multiprocessing", "dibs.worker", "http"}


def test_help_names_every_command_within_50_lines(shell: Shell) -> None:
    ran = shell.ok("--help")

    assert all(re.search(rf"\n    {command}\s", ran.out) for command in COMMANDS)
    assert len(ran.out.splitlines()) <= 50
    assert "DIBS_URL" in ran.out
    assert "DIBS_APP" in ran.out


def test_help_in_a_clone_ends_with_the_place_of_its_manual(shell: Shell) -> None:
    ran = shell.ok("--help")

    assert ran.out.endswith(f"manual:\n  {DOCS / 'index.md'}\n  For coding agents: {DOCS / 'SKILL.md'}\n")


def help_of_a_copy(folder):
    shutil.copytree(ROOT / "src", folder / "src")
    return subprocess.check_output([sys.executable, "-m", "dibs", "--help"], cwd=folder / "src", text=True)


def test_help_prints_the_place_of_the_manual_verbatim(tmp_path) -> None:
    docs = tmp_path / "100% %(prog)s" / "docs"
    docs.mkdir(parents=True)
    (docs / "SKILL.md").touch()

    assert f"  {docs / 'index.md'}\n" in help_of_a_copy(docs.parent)


def test_help_says_so_if_the_manual_was_not_installed(tmp_path) -> None:
    assert "manual:\n  Not installed." in help_of_a_copy(tmp_path)


def test_help_works_if_the_place_of_the_manual_cannot_be_read(tmp_path) -> None:
    (tmp_path / "docs").symlink_to("x" * 300)  # unlike a missing permission, this also stops root

    assert "manual:\n  Not installed." in help_of_a_copy(tmp_path)


@pytest.mark.parametrize(
    "command", [*([name] for name in COMMANDS), *(["dead", verb] for verb in VERBS)], ids=" ".join
)
def test_every_command_has_help(shell: Shell, command: list[str]) -> None:
    ran = shell.ok(*command, "--help")

    assert ran.out.startswith(f"usage: dibs {' '.join(command)} ")
    assert ran.err == ""


def test_a_command_loads_no_other_one() -> None:
    code = (
        "import sys\n"
        "from dibs.cli.main import main\n"
        "try:\n"
        "    main(['resume', '--help'])\n"
        "finally:\n"
        "    print('\\nMODULES', *sys.modules)"
    )

    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)

    modules = set(ran.stdout.partition("MODULES")[2].split())
    assert "dibs.cli.pause" in modules
    assert modules & {"dibs.cli.dead", "dibs.cli.jobs", "dibs.cli.move", "dibs.cli.worker"} == set()


def test_every_command_can_be_imported_without_the_extras() -> None:
    code = f"import sys; sys.modules.update(dict.fromkeys({EXTRAS}))\nfrom dibs.cli.main import _parser; _parser()"

    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)

    assert (ran.returncode, ran.stderr) == (0, "")


def test_help_imports_little() -> None:
    code = (
        "import sys\n"
        "from dibs.cli.main import main\n"
        "try:\n"
        "    main(['--help'])\n"
        "finally:\n"
        "    print('\\nMODULES', *sys.modules)"
    )

    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)

    modules = ran.stdout.partition("MODULES")[2].split()
    assert "dibs.cli.main" in modules
    assert {f"dibs.cli.{command}" for command in TABLE} & set(modules) == set()
    assert NEEDLESS & set(modules) == set()
    assert len(modules) < 256, f"{len(modules)} modules"


def test_the_version_is_that_of_the_package(shell: Shell) -> None:
    from importlib.metadata import version

    assert shell.ok("--version").out == f"dibs {version('dibs')}\n"


@pytest.mark.parametrize(
    "arguments", [[], ["nosuch"], ["worker"], ["send", "q"], ["dead", "show"], ["queues", "--nosuch"]]
)
def test_a_command_line_that_makes_no_sense_exits_2_with_its_usage(shell: Shell, arguments: list[str]) -> None:
    ran = shell.dibs(*arguments)

    assert (ran.code, ran.out) == (2, "")
    assert ran.err.startswith("usage: dibs")


def test_the_script_and_the_module_are_one(shell: Shell) -> None:
    from pathlib import Path

    script = Path(sys.executable).with_name("dibs")

    ran = subprocess.run([script, "--help"], env=shell.env, capture_output=True, text=True, check=True)

    assert ran.stdout == shell.ok("--help").out
