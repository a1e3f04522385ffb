"""Runs targets of the Makefile one at a time, also after a failure, and ends with a summary.

    python -m tools.steps [--seed N] lint test

The last lines name each failed step and test, its first line of error, and the command that repeats it.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

#: A line of pytest's short summary. A test's parameters may contain " - ".
_FAILED_TEST = re.compile(r"^(FAILED|ERROR) (\S+?\.py(?:::[\w:]+(?:\[.*?\])?)?)(?: - (.*))?$", re.MULTILINE)
_COUNTS = re.compile(r"^=* ?(\d+ \w+(?:, \d+ \w+)*) in [\d.]+s", re.MULTILINE)
#: A finding of ruff, mypy, pyright or Sphinx, or an error of Python or pip.
_ERROR = re.compile(r"^\s*\S+:\d+:|^Would reformat|: WARNING|(error|Error|ERROR):")
#: What pytest's -k accepts as one word, and the shell and make leave alone.
_KEYWORD = re.compile(r"[\w.+\[\]-]+")
_WIDTH = 240


@dataclass(frozen=True)
class Step:
    """A target that has run."""

    target: str
    command: str
    has_failed: bool
    seconds: float
    output: str


def main() -> int:
    """Run the targets, and return 1 if any of them failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, help="the seed for the order of the tests")
    parser.add_argument("targets", nargs="+")
    options = parser.parse_args()
    variables = [] if options.seed is None else [f"SEED={options.seed}"]
    steps = [_run(target, variables) for target in options.targets]
    _write("\n".join(["", " ".join(["==== Summary", *variables]), *_summary(steps), ""]))
    return int(any(step.has_failed for step in steps))


def _run(target: str, variables: list[str]) -> Step:
    command, began = ["make", target, *variables], time.monotonic()
    _write(f"\n==== {' '.join(command)}\n")
    # With CI set, pytest does not cut the errors in its summary to the terminal's width.
    environment = os.environ | {"CI": "true", "PY_COLORS": "0"}
    output = ""
    # A pipe would stay open if a test left a process behind.
    with (
        tempfile.NamedTemporaryFile("ab") as log,
        Path(log.name).open(errors="replace") as reader,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment) as make,
    ):
        while make.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                make.wait(1)
            text = reader.read()
            _write(text)
            output += text
    return Step(target, " ".join(command), make.returncode != 0, time.monotonic() - began, output)


def _write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def _summary(steps: list[Step]) -> Iterator[str]:
    for step in steps:
        verdict = "FAILED" if step.has_failed else "ok"
        notes = _COUNTS.findall(step.output)[-1:] + re.findall(r"(?m)^NOT TESTED: .*", step.output)
        yield f"{verdict:7}{step.target:22}{step.seconds:5.0f} s  {'; '.join(notes)}".rstrip()
    yield f"{'':7}{'total':22}{sum(step.seconds for step in steps):5.0f} s"
    for step in steps:
        if step.has_failed:
            for name, error, command in _failures(step):
                yield from ("", f"FAILED {name}", f"    {error.strip()[:_WIDTH]}", f"    {command}")


def _failures(step: Step) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the error and the command of each failed test, or of the step if no test has failed."""
    details, heading, summary = step.output.rpartition("short test summary info")
    tests = _FAILED_TEST.findall(summary) if heading else []
    for kind, test, message in dict.fromkeys(tests):  # each process reports a file that cannot be imported
        error = message if message and kind == "FAILED" else _error_in_details(test, details)
        yield test, error, f"{step.command} ARGS=\"-k '{_keywords(test)}'\""
    if not tests:
        yield step.target, _first_error(step.output), step.command


def _error_in_details(test: str, details: str) -> str:
    """Find a test's error in its traceback. For an import or a missing fixture, the summary has only the place."""
    title = test.partition("::")[2].replace("::", ".") or test
    section = re.split(rf"(?m) {re.escape(title)} _+\n", details, maxsplit=1)[-1]
    section = re.split(r"(?m)^(?:_+ [^_]|=+ )", section, maxsplit=1)[0]
    marked = re.search(r"(?m)^E +(.*)", section)
    return marked[1] if marked else _first_error(section)


def _keywords(test: str) -> str:
    path, _, name = test.partition("::")
    return " and ".join(
        word for word in _KEYWORD.findall(f"{Path(path).name} {name}") if word not in {"and", "or", "not"}
    )


def _first_error(output: str) -> str:
    """Return the first line that looks like an error, or else the last line before make's own."""
    lines = [line for line in output.splitlines() if line.strip()]
    own = [line for line in lines if not re.match(r"make(\[\d+\])?: ", line)] or lines or ["no output"]
    return next(filter(_ERROR.search, own), own[-1])


if __name__ == "__main__":
    sys.exit(main())
