"""Describes the work of a second app in this process, which a worker of the first app does not run.

The second app may have its own worker, or only enqueue for another code base. So it is reported, and never refused.
"""

import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from dibs.app import APPS, Dibs, hooks_of
from dibs.client.state import state_of
from dibs.errors import BadURL
from dibs.functions.module import find_app
from dibs.text.commands import command
from dibs.text.spelling import advise_other_import, list_names


class OtherApp(NamedTuple):
    """A second app, with only the work that the first app lacks."""

    module: str
    tasks: list[str]
    schedules: list[str]
    #: The queues of its consumers.
    consumers: list[str]
    #: It has another broker or namespace.
    is_apart: bool
    #: Django's settings say that it is no mistake.
    is_intended: bool
    #: Sentences that may end with a command.
    fix: str

    def describe(self) -> str:
        """Return a sentence that names the module and the work."""
        kinds = {"tasks": self.tasks, "schedules": self.schedules, "consumers": self.consumers}
        work = "; ".join(f"{kind}: {list_names(names)}" for kind, names in kinds.items() if names)
        return f"Module {self.module} has a second app{' for another broker or namespace' * self.is_apart} ({work})."


def find_other_apps(app: Dibs) -> Iterator[OtherApp]:
    """Yield the apps of this process that have a task, a schedule or a consumer that `app` lacks."""
    for other in APPS.all():
        if other is app:
            continue
        tasks = sorted(set(other.tasks).difference(app.tasks, hooks_of(other).integration_tasks))
        schedules = sorted(set(state_of(other).schedules).difference(state_of(app).schedules))
        consumers = sorted(set(other.listeners).difference(app.listeners))
        if (tasks or schedules or consumers) and not _is_internal(other):
            is_apart = _is_apart(app, other)
            fix = _advise(app, other, is_apart=is_apart)
            framework = state_of(app).framework
            is_intended = framework is not None and framework.expects(other)
            yield OtherApp(_home(other), tasks, schedules, consumers, is_apart, is_intended, fix)


def advise_unknown(name: str, known: Collection[str], others: Iterable[OtherApp]) -> str:
    """Return the cause and the fix if a second app has this task, or if it is known by another name; or else ""."""
    for other in others:
        if name in other.tasks:
            return f"The task belongs to a second app, in module {other.module}. {other.fix}"
    return advise_other_import(name, known)


def _is_internal(app: Dibs) -> bool:
    return find_app(app, ["dibs.tools.chaos.tasks", "dibs.tools.demo.tasks"]).startswith("dibs.")


def _is_apart(app: Dibs, other: Dibs) -> bool:
    with suppress(BadURL, OSError):  # DIBS_URL may be invalid, or the working directory deleted
        url, other_url = state_of(app).connection.absolute_url, state_of(other).connection.absolute_url
        return (app.namespace, url) != (other.namespace, other_url)
    return True


def _advise(app: Dibs, other: Dibs, *, is_apart: bool) -> str:
    ours, theirs = _home(app), _home(other)
    if path := getattr(other, "import_path", None):
        return f"That app is a backend of Django, and needs its own queues and worker: {command('worker', path)}"
    if ours != theirs and _file(ours) and _file(ours) == _file(theirs):
        return f"One file is imported as both {ours} and {theirs}. Use one name in all imports and for the worker."
    if hasattr(app, "import_path"):
        merge, keep = "replace its Dibs() with `from dibs.django import app`", "silence the check dibs.W004; "
    elif ours == theirs:
        merge, keep = f"create only one app in {ours}", ""
    else:
        merge, keep = f"create one Dibs() in a module of its own, and import it in {theirs} and {ours}", ""
    return (
        f"If the second app is a mistake, {merge}. Otherwise {keep}it needs its own {'queues and ' * (not is_apart)}"
        f"worker, unless another program runs its jobs: {command('worker', find_app(other, _modules(other)))}"
    )


def _home(app: Dibs) -> str:
    """Return the first module that has the app in a variable. The module of a factory does not."""
    if hasattr(app, "import_path"):
        return "dibs.django"
    modules = _modules(app)
    for module in modules:
        if any(value is app for value in list(getattr(sys.modules.get(module), "__dict__", {}).values())):
            return module
    return modules[0] if modules else "__main__"


def _modules(app: Dibs) -> list[str]:
    return [module for chain in list(state_of(app).origins.chains) for module in chain]


def _file(module: str) -> str | None:
    return getattr(sys.modules.get(module), "__file__", None)
