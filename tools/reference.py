"""Generates the reference pages as plain Markdown: `make reference`.

Signatures come from the source and options from the parser's actions, because `inspect` and `argparse` format them
differently in each version of Python.
"""

# ruff: noqa: SLF001 -- argparse has no public way to list arguments
import argparse
import ast
import functools
import inspect
import itertools
import os
import re
import textwrap
from importlib import import_module
from pathlib import Path
from unittest import mock

import dibs
from dibs.cli.commands import GROUPS
from dibs.cli.main import _parser
from dibs.metrics.exposition import Family
from dibs.metrics.families import of_queues, of_workers
from dibs.metrics.limits import of_limits
from dibs.metrics.schedules import of_schedules
from dibs.metrics.tally import OutcomeCounters

FOLDER = Path(__file__).parent.parent / "docs" / "reference"
NOTICE = "<!-- Generated from the source by `make reference`. Do not edit. -->"
#: These come first; the rest of `dibs.__all__` follows by name.
_MAIN = ("Dibs", "TaskOptions", "Task", "Job", "current_job", "CurrentJob")
#: Public, but not imported from `dibs` itself.
_ELSEWHERE = (
    "dibs.dashboard.dashboard",
    "dibs.django.database_url",
    "dibs.django.get_app",
    "dibs.django.task_options",
    "dibs.otel.instrument",
    "dibs.sentry.instrument",
    "dibs.testing.Sandbox",
    "dibs.testing.EnqueuedJob",
)
#: Members that exist for the worker.
_INTERNAL = {
    "Dibs": {"broker", "declared", "hooks", "listeners", "read_result"},
    "Job": {"of"},
    "Message": {"after_crash", "after_failure"},
}
#: Classes with an `__init__` that only dibs calls.
_RETURNED = {"Task", "Job", "CurrentJob", "JobCall", "Control", "Schedules"}
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def pages():
    """Return the text of each page by its path."""
    parts = {"api.md": _api(), "cli.md": _cli(), "errors.md": _errors(), "metrics.md": _metrics()}
    return {FOLDER / name: "\n\n".join(filter(None, [NOTICE, *page])) + "\n" for name, page in parts.items()}


def _api():
    names = sorted(dibs.__all__, key=lambda name: _MAIN.index(name) if name in _MAIN else len(_MAIN))
    paths = [*(f"dibs.{name}" for name in names if not _is_error(getattr(dibs, name))), *_ELSEWHERE]
    yield "# Python API"
    yield "Durations are seconds. `dibs.__version__` is the installed version. See also [Errors](errors.md)."
    yield _contents(paths)
    for path in paths:
        yield from _entry(path)


def _errors():
    yield "# Errors"
    yield _prose(inspect.getdoc(dibs.errors))
    for name, value in vars(dibs.errors).items():
        if _is_error(value):
            yield from _entry(f"dibs.{name}")


def _is_error(value):
    return inspect.isclass(value) and issubclass(value, dibs.DibsError)


def _entry(path):
    module, _, name = path.rpartition(".")
    value = getattr(import_module(module), name)
    yield f"## {path}"
    if inspect.isfunction(value):
        yield from _function(_definition(value))
    elif inspect.isclass(value):
        yield from _class(value)
    else:
        yield f"One of {', '.join(f'`{member.__name__}`' for member in value.__args__)}."


def _class(kind):
    name = kind.__name__
    is_raised = issubclass(kind, BaseException)
    owners = [kind] if is_raised else [base for base in kind.__mro__[::-1] if base.__module__.startswith("dibs.")]
    # The last definition of a name wins, which skips overloads.
    nodes = [node for base in owners for node in _definition(base).body if isinstance(node, _FUNCTIONS)]
    methods = {
        node.name: node for node in nodes if f"{node.name}.setter" not in map(ast.unparse, node.decorator_list)
    }
    if "__init__" in methods and name not in _RETURNED and not _is_error(kind):
        yield _signature(name, methods["__init__"].args)
    yield _prose(ast.get_docstring(_definition(kind)))
    if is_raised:
        yield f"Subclass of {' and '.join(f'`{base.__name__}`' for base in kind.__bases__)}."
    if fields := [line for base in owners for line in _fields(base)]:
        yield "**Attributes:**\n\n" + "\n".join(fields)
    for member, node in methods.items():
        if _is_public(kind, member):
            yield f"### {name}.{member}"
            yield from _function(node)


def _is_public(kind, member):
    return not member.startswith("_") and member not in _INTERNAL.get(kind.__name__, ())


def _fields(kind):
    """Yield the declared fields, and the attributes of `__init__` that have a `#:` comment."""
    lines, _ = _source(kind.__module__)
    body = _definition(kind).body
    assigned = [inner for node in body if getattr(node, "name", "") == "__init__" for inner in node.body]
    for node in [*body, *assigned]:
        if not isinstance(node, ast.AnnAssign | ast.Assign):
            continue
        above = itertools.takewhile(lambda line: line.startswith("#:"), reversed(lines[: node.lineno - 1]))
        comment = " ".join(line[2:].strip() for line in reversed(list(above)))
        code = ast.unparse(node) if node in body else ast.unparse(node).removeprefix("self.").partition(" = ")[0]
        code = code.partition(" = msgspec.field(")[0]
        if _is_public(kind, code.partition(":")[0]) and (comment or node in body):
            yield f"- `{code}`: {_escape(comment)}" if comment else f"- `{code}`"


def _function(node):
    if any(ast.unparse(decorator).endswith("property") for decorator in node.decorator_list):
        yield _code(f"{node.name}: {ast.unparse(node.returns)}", "py")
    else:
        keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
        yield _signature(f"{keyword} {node.name}", node.args, f" -> {ast.unparse(node.returns)}")
    yield _prose(ast.get_docstring(node))


def _signature(start, arguments, end=""):
    text = re.sub(r"^(self|cls)\b(, /)?(, )?", "", ast.unparse(arguments))
    text = re.sub(r"(: [^=]+)=", r"\1 = ", text)
    if len(start + text + end) > 90:
        text = "\n" + "".join(f"    {parameter},\n" for parameter in re.split(r", (?=\w+: |[*/])", text))
    return _code(f"{start}({text}){end}", "py")


def _definition(value):
    _, definitions = _source(value.__module__)
    return definitions[value.__name__]


@functools.cache
def _source(module):
    text = inspect.getsource(import_module(module))
    tree = ast.parse(text)
    for node in ast.walk(tree):  # show the value of a default, not the name of its constant
        if isinstance(node, ast.Name) and isinstance(value := vars(import_module(module)).get(node.id), int | float):
            node.id = repr(value)
    definitions = {node.name: node for node in tree.body if isinstance(node, (ast.ClassDef, *_FUNCTIONS))}
    return [line.strip() for line in text.splitlines()], definitions


def _cli():
    with mock.patch.dict(os.environ, clear=True):  # DIBS_APP changes which arguments are required
        commands = dict(_commands("dibs", _parser()))
    yield "# Command line"
    yield "`dibs COMMAND --help` prints the same text."
    yield _contents(commands)
    for name, parser in commands.items():
        actions = [action for action in parser._actions if _is_listed(action)]
        positional = [_argument(action) for action in actions if not action.option_strings]
        yield f"## {name}"
        yield _code(" ".join([name, *positional, "[options]"]))
        yield _prose(parser.description)
        rows = _arguments(actions, GROUPS if name == "dibs" else {})
        yield "\n".join(["| Argument | Meaning |", "|---|---|", *rows])
        yield _prose(parser.epilog)


def _is_listed(action):
    return action.nargs == argparse.PARSER or (action.dest != "help" and action.help != argparse.SUPPRESS)


def _commands(name, parser):
    yield name, parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb, inner in action.choices.items():
                yield from _commands(f"{name} {verb}", inner)


def _arguments(actions, groups):
    titles = {next(iter(group)): title for title, group in groups.items()}
    for action in actions:
        for each in getattr(action, "_choices_actions", [action]):
            if each.dest in titles:
                yield f"| **{titles[each.dest]}** | |"
            yield _row(f"`{_argument(each)}`", (each.help or "") % vars(each))


def _argument(action):
    value = action.metavar or "|".join(action.choices or [action.dest.upper()])
    value = {0: "", "?": f"[{value}]", "*": f"[{value} ...]", "+": f"{value} ..."}.get(action.nargs, value)
    return f"{', '.join(action.option_strings)} {value}".strip()


def _metrics():
    ready = Family("dibs_worker_ready", "gauge", "1 while the worker is connected and takes jobs.", [])
    groups = {
        "## Jobs\n\nServed by workers, with the labels `queue` and `task`. The counter also has `outcome`: `done`, "
        "`retry`, `dead`, `cancelled` or `fan-out`. A job that has fanned out ends without another run. "
        "A snooze has a duration but no outcome. A run that is handed over is not measured, nor is its job's wait. "
        "Plain messages have the task `(plain)`, and unregistered tasks `(unknown)`. "
        "Buckets are powers of two from 1 ms to 70 minutes. Waiting times depend on two hosts' clocks.": (
            OutcomeCounters([]).families()
        ),
        "## Queues\n\nServed by the dashboard, and by each worker for its own queues, with the label `queue`. Values "
        "are up to five seconds old, and absent while the broker is unreachable.": of_queues([]),
        "## Limits\n\nServed by workers and the dashboard, with the label `limit`, or `queue` for "
        "`dibs_queue_blocked`. Keys are never labels.": of_limits(None),
        "## Schedules\n\nServed by the dashboard and by workers that declare schedules, with the label `schedule`. "
        "Absent for schedules that were added at run time, and with `ledger=off`.": of_schedules([]),
        "## Workers\n\nServed by each worker, and by the dashboard with the label `worker`. `dibs_worker_info` has "
        "the labels `worker`, `host`, `version` and `app`. Only workers serve `dibs_worker_ready`, and only the "
        "dashboard serves `dibs_worker_jobs_total`, by `outcome`.": [*of_workers([]), ready],
    }
    yield "# Metrics"
    yield "[Metrics, alerts and logs](../production/monitoring.md) shows how to collect them."
    for introduction, families in groups.items():
        rows = [_row(f"`{family.name}`", family.kind, family.help) for family in families]
        yield introduction
        yield "\n".join(["| Name | Type | Meaning |", "|---|---|---|", *rows])


def _prose(text):
    """Convert a docstring or a help text to Markdown."""
    paragraphs = re.split(r"\n\n+", (text or "").strip("\n"))
    paragraphs = [re.sub(r"`docs/([\w/-]+\.md)`", r"[\1](../\1)", paragraph) for paragraph in paragraphs]
    # An example may contain blank lines.
    return "\n\n".join(map(_paragraph, paragraphs)).replace("\n```\n\n```text\n", "\n\n")


def _paragraph(text):
    title, _, body = text.partition("\n")
    if title in {"Args:", "Attributes:", "Raises:"}:
        items = [" ".join(item.split()).partition(": ") for item in re.split(r"\n(?=\S)", textwrap.dedent(body))]
        return f"**{title}**\n\n" + "\n".join(f"- `{name}`: {_escape(meaning)}" for name, _, meaning in items)
    if text.startswith(" ") or "──" in text:
        return _code(textwrap.dedent(text))
    if title.endswith(":") and body.startswith(" "):
        body = textwrap.dedent(body)
        return f"**{title[0].upper()}{title[1:]}**\n\n{_escape(body) if title == 'Returns:' else _code(body)}"
    return _escape(text)


def _escape(text):
    return re.sub(r"(`[^`]*`)|[<*]|__", lambda found: found[1] or f"\\{found[0]}", text)


def _contents(headings):
    return " ·\n".join(f"[{name}](#{name.lower().replace('.', '').replace(' ', '-')})" for name in headings)


def _row(*cells):
    return "| " + " | ".join(_escape(cell).replace("|", "\\|") for cell in cells) + " |"


def _code(text, language="text"):
    return f"```{language}\n{text}\n```"


if __name__ == "__main__":
    for path, text in pages().items():
        path.write_text(text)
