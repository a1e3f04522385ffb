"""Runs the examples of a page as its reader would: in order, in an empty directory with its own SQLite queue.

- A `python` block that starts with a file name (`# shop/tasks.py`) is saved and imported. A `test_….py` is run with
  pytest instead. `# shop/tasks.py, continued` adds to the file. Any other `python` block runs as a program.
  Warnings are errors.
- `<!-- not run: why -->` above a `python` block only checks its syntax.
- `<!-- run -->` above a `console` block runs its commands; `<!-- run: exit 9 -->` expects that exit code.
  A `dibs worker` without `--burst` keeps running until the end of the page, and an `export` lasts as long.
  With the comment `# restart …`, it first stops the earlier workers.
- Each line that is shown below a command must be in its output. `…` matches anything, and so does a word with a digit
  or a slash (a time, an id, a path).
"""

import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.support.waiting import TIMEOUT, until
from tests.support.workers import ROOT, Worker

DOCS = ROOT / "docs"
MANUAL = sorted(page for page in DOCS.rglob("*.md") if "_build" not in page.parts)
PAGES = [ROOT / "README.md", *MANUAL]
README = (ROOT / "README.md").read_text()
#: The README up to the end of the first job.
FIRST_JOB = "\n## ".join(README.split("\n## ")[:2])
_BLOCK = re.compile(r"(?:^<!-- ([^\n]*?) -->\n)?^```(\w+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


class Block(NamedTuple):
    mark: str
    language: str
    code: str

    @property
    def is_example(self):
        return self.language == "python" or self.mark.startswith("run")

    @property
    def commands(self):
        """The commands of a `console` block, each with the lines that are shown as its output."""
        parts = [part.splitlines() for part in re.split(r"(?m)^\$ ", self.code)[1:]]
        return [(command, shown) for command, *shown in parts]


def blocks(text):
    return [Block(*found) for found in _BLOCK.findall(text)]


def name_of(page):
    return str(page.relative_to(ROOT))


def missing(shown, output):
    """Return the shown lines that are not in the output."""
    lines = [" ".join(line.split()) for line in output.splitlines()]
    return [line for line in shown if line and not any(map(_pattern(line).fullmatch, lines))]


def _pattern(line):
    fixed = re.split(r"(?: ?(?:\S*[\d/]\S*|…) ?)+", " ".join(line.split()))
    return re.compile(".*".join(map(re.escape, fixed)))


class Reader:
    """A shell in `directory`, with the environment of `python` activated."""

    def __init__(self, directory, python=sys.executable):
        self.directory = directory
        self.python = str(python)
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("DIBS_")} | {
            "DIBS_URL": f"sqlite:///{directory / 'dibs.db'}",
            "PATH": f"{Path(python).parent}:{os.environ['PATH']}",
            "PYTEST_ADDOPTS": "-p no:asyncio",  # that plugin warns in a project that does not configure it
            "PYTHONPATH": str(directory),
            "PYTHONWARNINGS": "error",
        }

    def follow(self, text):
        """Run the examples of a text. Return the lines of output that it shows and that were not printed."""
        wrong, logs = [], {}
        if "load_dotenv()" in text:  # the variable would win over the page's own file
            del self.environment["DIBS_URL"]
        with ExitStack() as workers:
            for number, block in enumerate(blocks(text)):
                if block.language == "python":
                    self._run_python(block, number)
                elif block.is_example:
                    code = int(block.mark.partition("exit ")[2] or 0)
                    for command, shown in block.commands:
                        if command.startswith("dibs worker ") and "--burst" not in command:
                            if "# restart" in command:
                                workers.close()
                            logs[workers.enter_context(self._start(command)).wait_ready()] = shown
                        elif named := re.match(r"export (\w+)=", command):
                            self.environment[named[1]] = self.run("bash", "-c", f'{command}; echo -n "${named[1]}"')
                        else:
                            wrong += missing(shown, self.run("bash", "-c", command, code=code))
            until(lambda: not any(missing(shown, worker.log) for worker, shown in logs.items()))
        return wrong

    def run(self, *command, code=0):
        """Run a command, check its exit code and return its output."""
        ran = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=4 * TIMEOUT,
            check=False,
        )
        print(f"$ {command[-1]}\n{ran.stdout}")  # pytest shows it if the test fails
        assert ran.returncode == code, f"{command}\n{ran.stdout}"
        return ran.stdout

    def _start(self, command):
        arguments = [*shlex.split(command, comments=True)[2:], "--verbose"]  # as at a terminal
        logs = self.directory / "logs"
        return Worker(*arguments, directory=logs, env=self.environment, cwd=self.directory, python=self.python)

    def _run_python(self, block, number):
        if block.mark.startswith("not run:"):
            compile(block.code, f"block {number}", "exec")
            return
        named = re.match(r"# ([\w/]+)\.py(, continued)?\n", block.code)
        file = self.directory / (f"{named[1]}.py" if named else f"block_{number}.py")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(file.read_text() + block.code if named and named[2] else block.code)
        if not named:
            self.run(self.python, file.name)
        elif file.name.startswith("test_"):
            self.run(self.python, "-m", "pytest", "-q", file)
        else:
            self.run(self.python, "-c", f"import {named[1].replace('/', '.')}")
