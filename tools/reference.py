"""Generates the reference pages as plain Markdown, which `tools.generate` writes.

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
from collections import Counter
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
from tests.interface import is_public

FOLDER = Path(__file__).parent.parent / "docs" / "reference"
NOTICE = "<!-- Generated from the source by `make reference`. Do not edit. -->"
#: The names that most programs need, with their purposes. They come first.
_MAIN = {
    "Dibs": "create the app, register tasks and hooks, and find jobs",
    "TaskOptions": "set a task's queue, retries and time limit",
    "Task": "enqueue a call with `enqueue`, and give it a delay or other options with `using`",
    "Job": "get a job's status or result, or cancel it",
    "JobInfo": "read a job's progress, times, error and log",
    "current_job": "get the running job inside a task",
    "CurrentJob": "read that job's id and attempt, and report its progress",
    "Checkpoint": "continue a long job where it stopped",
    "Stream": "write a job's output, which others read while it runs",
    "step": "save the result of a paid call, so that a later run does not repeat it",
    "Retry": "retry a job after a delay that the task chooses",
    "Snooze": "run a job again later, without a failure",
    "Bury": "fail a job without a retry",
    "Backoff": "set the delays between retries",
    "Cron": "run a task at certain times",
    "Every": "run a task at an interval",
    "Unique": "merge or debounce duplicate calls",
    "Limit": "limit how many jobs run and how often they start, or keep them in order",
    "Prepared": "enqueue a call in a transaction, a batch or a flow",
    "DeadJob": "react to a job that has failed for good",
    "Control": "count, pause, cancel and replay jobs, as `app.control`",
    "testing.Sandbox": "test without a broker or a worker",
}
#: The other names, except errors.
_TOPICS = {
    "Raised in a task": "JobTimeout JobCancelled JobInterrupted",
    "Streams": "Chunk",
    "Encrypted values": "Secret",
    "Hooks and consumers": "JobCall Header Message",
    "Records of jobs": "Page Prefix Progress RunInfo StepInfo DeadLetter testing.EnqueuedJob",
    "Schedules": "Schedules ScheduleInfo TickInfo",
    "Flows": "Ended FlowInfo FlowBox",
    "Queues and workers": "QueueInfo Forecast PausedTask WorkerInfo",
    "Reports": "ErrorReport ErrorGroup TaskReport TaskStats Release JobStack StackFrame AuditRecord",
    "Django": "django.get_app django.task_options django.database_url",
    "Monitoring": "dashboard.dashboard otel.instrument sentry.instrument",
}
_RULES = """\
The [errors](errors.md) have a page of their own. Any call raises `BadOption` or `BadName` for an invalid value.
`dibs.django.DibsBackend` is the `BACKEND` for
[Django's settings](django.md#settings), and `dibs.__version__` is the installed version.

## Async methods

Most methods that wait for the broker have an async twin, whose name begins with "a": `await task.aenqueue(7)`,
`await job.aresult()`. It has the same arguments, result and errors, and does not block the event loop. `aresult` does
not occupy a thread either. Each class below lists its twins. A cancelled enqueue may still store its jobs, because
the request may have reached the broker.

## Times and durations

Durations are seconds. A time that is an `int` counts milliseconds since 1970. Most such times have a twin that ends
in `_at` and is an aware datetime, or None if the time is None: `info.started` and `info.started_at`."""
#: The options that `cli.md` describes once. A command that has its own help text for one keeps its row.
_COMMON_FLAGS = ("--url", "--app", "--json", "--yes", "--task", "--error", "--to", "--since", "--older", "--newer")
_COMMAND_RULES = """\
`dibs --version` prints the version, and `dibs --help` prints where this manual is installed.

## Brokers and values

A command uses `--url`, or else the app's URL, or else `DIBS_URL`, or else the app's `dibs.db`. Without an app, that
file must exist in the working directory. Only `worker`, `send`, `enqueue` and `move` create a missing SQLite file or
PostgreSQL schema. An empty URL or app is an error.

Options can come before, between or after arguments. Write `--` before an argument that starts with a dash. Whitespace
and invisible characters around a value are removed, except in a message or an existing name. `TIME`, `AGE` and
`SECONDS` take [times and durations](operations.md#times-durations-and-rates).

## Exit codes

The code is 0 after success, 1 after an error of the broker or the system, 3 if you did not confirm, and 130 after an
interrupt. It is 2 for an invalid option, name, URL, app or JSON, and for an unknown job or schedule. A command with
further codes names them."""
#: Classes with an `__init__` that only dibs calls.
_RETURNED = {"Task", "Job", "CurrentJob", "JobCall", "Control", "Schedules"}
#: Causes of errors that `_RULES` states for all calls.
_INVALID = {"a value is invalid.", "an argument is invalid."}
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def pages():
    """Return the text of each page by its path."""
    parts = {"api.md": _api(), "cli.md": _cli(), "errors.md": _errors(), "metrics.md": _metrics()}
    return {FOLDER / name: "\n\n".join(filter(None, [NOTICE, *page])) + "\n" for name, page in parts.items()}


def _api():
    yield "# Python API"
    yield "Most programs need only these names:"
    yield _table(["Name", "Use it to"], [_row(_name_link(name), purpose) for name, purpose in _MAIN.items()])
    yield "The others follow by topic. A member that is not listed here is internal, and any version can change it."
    topics = _TOPICS | {"Results of a drain": "Outcome"}
    rows = [_row(topic, ", ".join(map(_name_link, names.split()))) for topic, names in topics.items()]
    yield _table(["Topic", "Names"], rows)
    yield _RULES
    for name in [*_MAIN, *" ".join(_TOPICS.values()).split()]:
        yield from _entry(f"dibs.{name}")
    yield "## dibs.Outcome"
    yield "What `drain` and `advance` return for each run. It is one of these classes, whose `run` is a `Run`:"
    yield "\n".join(map(_outcome, [*dibs.Outcome.__args__, dibs.Run]))


def _name_link(name):
    return _link(f"`{name}`", f"dibs.{name}")


def _outcome(kind):
    fields = f" Fields: {_names(kind.__struct_fields__)}." if kind.__struct_fields__ else ""
    return f"- `dibs.{kind.__name__}`: {inspect.getdoc(kind)}{fields}"


def _errors():
    yield "# Errors"
    yield _prose(inspect.getdoc(dibs.errors))
    for name, value in vars(dibs.errors).items():
        if _is_error(value):
            yield from _entry(f"dibs.{name}")


def _is_error(value):
    return inspect.isclass(value) and issubclass(value, dibs.DibsError)


def _is_in_tree(kind):
    """Tell whether the tree of errors shows all bases of a class."""
    return all(map(_is_error, kind.__bases__))


def _entry(path):
    module, _, name = path.rpartition(".")
    value = getattr(import_module(module), name)
    yield f"## {path}"
    if inspect.isfunction(value):
        yield from _function(_definition(value))
    else:
        yield from _class(value)


def _class(kind):
    name = kind.__name__
    is_raised = issubclass(kind, BaseException)
    owners = [kind] if is_raised else [base for base in kind.__mro__[::-1] if base.__module__.startswith("dibs.")]
    # The last definition of a name wins, which skips overloads.
    nodes = [node for base in owners for node in _methods(base)]
    methods = {
        node.name: node for node in nodes if f"{node.name}.setter" not in map(ast.unparse, node.decorator_list)
    }
    if "__init__" in methods and name not in _RETURNED and not _is_error(kind):
        yield _signature(name, methods["__init__"].args)
    yield _prose(ast.get_docstring(_definition(kind)))
    if is_raised and not _is_in_tree(kind):
        yield f"Subclass of {' and '.join(f'`{base.__name__}`' for base in kind.__bases__)}."
    fields = [line for base in owners for line in _fields(base)]
    public = {member: node for member, node in methods.items() if is_public(kind, member)}
    # The heading "Dibs.task" would have the same anchor as "dibs.Task".
    yield from _members("app" if kind is dibs.Dibs else name, fields, public)


def _methods(kind):
    """Yield the methods of a class. A twin that `_async_twin` makes is given as if it were written out."""
    written = {}
    for node in _definition(kind).body:
        if isinstance(node, _FUNCTIONS):
            written[node.name] = node
            yield node
        elif isinstance(node, ast.Assign) and ast.unparse(node.value).startswith("_async_twin("):
            name, method = node.targets[0].id, written[node.value.args[0].id]
            body = [ast.Expr(ast.Constant(getattr(kind, name).__doc__))]
            yield ast.AsyncFunctionDef(name, method.args, body, decorator_list=[], returns=method.returns)


def _members(owner, fields, methods):
    """Yield the attributes, the names of the twins, and a section for each member that needs one."""
    attributes, times, twins, sections = list(fields), [], [], []
    for name, node in methods.items():
        text = ast.get_docstring(node)
        is_short = "\n" not in text
        time = re.fullmatch(r"`(\w+)` as an aware datetime\.", text)
        if time:
            times.append(f"`{name}`" if name == f"{time[1]}_at" else f"`{name}` (for `{time[1]}`)")
        elif is_short and _is_property(node):
            attributes.append(f"- `{name}: {ast.unparse(node.returns)}`: {_escape(text)}")
        elif _is_async_twin(node, methods):
            twins.append(f"`{name}`" if is_short else _link(f"`{name}`", f"{owner}.{name}"))
            if not is_short:
                sections.append(node)
        else:
            sections.append(node)
    if attributes:
        yield "**Attributes:**\n\n" + "\n".join(attributes)
    if times:
        yield f"**[As datetimes](#times-and-durations):** {', '.join(times)}"
    if twins:
        yield f"**[Async twins](#async-methods):** {', '.join(twins)}"
    for node in sections:
        yield f"### {owner}.{node.name}"
        yield from _function(node)


def _is_async_twin(node, methods):
    plain = methods.get(node.name.removeprefix("a"))
    is_pair = isinstance(node, ast.AsyncFunctionDef) and isinstance(plain, ast.FunctionDef)
    return is_pair and ast.unparse(node.args) == ast.unparse(plain.args)


def _is_property(node):
    return any(ast.unparse(decorator).endswith("property") for decorator in node.decorator_list)


def _fields(kind):
    """Yield the declared fields, and the attributes of `__init__` that have a `#:` comment."""
    lines, _ = _source(kind.__module__)
    body = _definition(kind).body
    assigned = [inner for node in body if getattr(node, "name", "") == "__init__" for inner in node.body]
    for node in [*body, *assigned]:
        if not isinstance(node, ast.AnnAssign | ast.Assign) or "_async_twin(" in ast.unparse(node):
            continue
        above = itertools.takewhile(lambda line: line.startswith("#:"), reversed(lines[: node.lineno - 1]))
        comment = " ".join(line[2:].strip() for line in reversed(list(above)))
        code = ast.unparse(node) if node in body else ast.unparse(node).removeprefix("self.").partition(" = ")[0]
        code = code.partition(" = msgspec.field(")[0]
        if is_public(kind, code.partition(":")[0]) and (comment or node in body):
            yield f"- `{code}`: {_escape(comment)}" if comment else f"- `{code}`"


def _function(node):
    if _is_property(node):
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
        if isinstance(node, ast.Name) and isinstance(
            value := vars(import_module(module)).get(node.id), int | float | str
        ):
            node.id = repr(value)
    definitions = {node.name: node for node in tree.body if isinstance(node, (ast.ClassDef, *_FUNCTIONS))}
    return [line.strip() for line in text.splitlines()], definitions


def _cli():
    with mock.patch.dict(os.environ, clear=True):  # DIBS_APP changes which arguments are required
        commands = dict(_commands("dibs", _parser()))
    common = {flag: _usual_row(flag, commands.values()) for flag in _COMMON_FLAGS}
    yield "# Command line"
    yield from _command("dibs", commands.pop("dibs"), common)
    yield _COMMAND_RULES
    yield "## Common options"
    yield "Each command below says which of these it takes."
    yield _table(["Option", "Meaning"], common.values())
    for name, parser in commands.items():
        yield from _command(name, parser, common)


def _usual_row(flag, parsers):
    actions = [action for parser in parsers for action in parser._actions if flag in action.option_strings]
    [(row, _)] = Counter(map(_argument_row, actions)).most_common(1)
    return row


def _command(name, parser, common):
    actions = [action for action in parser._actions if _is_listed(action)]
    positional = [action for action in actions if not action.option_strings]
    options = [action for action in actions if action.option_strings]
    # The main command's options come first, or they would seem to belong to its last group.
    rows = list(_arguments(name, actions if name == "dibs" else [*positional, *options]))
    own = [row for row in rows if row not in common.values()]
    shared = [flag for flag, row in common.items() if row in rows]
    yield f"## {name}"
    yield _code(" ".join([name, *map(_argument, positional), "[options]"]))
    yield _prose(parser.description)
    if own and own != rows[: len(positional) == 1]:  # the usage explains a single word such as ID
        yield _table(["Argument", "Meaning"], own)
    if shared:
        yield f"[Common options](#common-options): {_names(shared)}"
    yield _prose(parser.epilog)


def _is_listed(action):
    return action.nargs == argparse.PARSER or (action.dest != "help" and action.help != argparse.SUPPRESS)


def _commands(name, parser):
    yield name, parser
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb, inner in action.choices.items():
                yield from _commands(f"{name} {verb}", inner)


def _arguments(command, actions):
    titles = {f"dibs {next(iter(group))}": title for title, group in GROUPS.items()}
    for action in actions:
        if not isinstance(action, argparse._SubParsersAction):
            yield _argument_row(action)
            continue
        for choice in action._choices_actions:
            name = f"{command} {choice.dest}"
            if name in titles:
                yield f"| **{titles[name]}** | |"
            yield _row(_link(f"`{choice.dest}`", name), choice.help)


def _argument_row(action):
    return _row(f"`{_argument(action)}`", (action.help or "") % vars(action))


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
        yield _table(["Name", "Type", "Meaning"], rows)


def _prose(text):
    """Convert a docstring or a help text to Markdown."""
    paragraphs = re.split(r"\n\n+", (text or "").strip("\n"))
    paragraphs = [re.sub(r"`docs/([\w/-]+\.md)`", r"[\1](../\1)", paragraph) for paragraph in paragraphs]
    # An example may contain blank lines.
    return "\n\n".join(filter(None, map(_paragraph, paragraphs))).replace("\n```\n\n```text\n", "\n\n")


def _paragraph(text):
    title, _, body = text.partition("\n")
    if title in {"Args:", "Attributes:", "Raises:"}:
        items = [" ".join(item.split()).partition(": ") for item in re.split(r"\n(?=\S)", textwrap.dedent(body))]
        lines = [f"- `{name}`: {_escape(meaning)}" for name, _, meaning in items if meaning not in _INVALID]
        return "\n".join([f"**{title}**\n", *lines]) if lines else ""
    if text.startswith(" ") or "──" in text:
        return _code(textwrap.dedent(text))
    if title.endswith(":") and body.startswith(" "):
        body = textwrap.dedent(body)
        return f"**{title[0].upper()}{title[1:]}**\n\n{_escape(body) if title == 'Returns:' else _code(body)}"
    return _escape(text)


def _escape(text):
    return re.sub(r"(`[^`]*`)|[<*]|__", lambda found: found[1] or f"\\{found[0]}", text)


def _link(text, heading):
    return f"[{text}](#{heading.lower().replace('.', '').replace(' ', '-')})"


def _names(names):
    return ", ".join(f"`{name}`" for name in names)


def _table(titles, rows):
    return "\n".join([_row(*titles), "|---" * len(titles) + "|", *rows])


def _row(*cells):
    return "| " + " | ".join(_escape(cell).replace("|", "\\|") for cell in cells) + " |"


def _code(text, language="text"):
    return f"```{language}\n{text}\n```"
