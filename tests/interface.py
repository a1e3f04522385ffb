"""Lists the public interface, one fact a line. `make reference` writes the lines to `interface.txt`.

An addition adds lines, and changes none except to give a parameter a default.
Each released version runs this file too.
"""

import argparse
import inspect
import re

import dibs
from dibs.cli.main import _parser
from dibs.dashboard import dashboard
from dibs.metrics.families import of_queues, of_workers
from dibs.otel import instrument

try:
    from dibs.metrics.tally import OutcomeCounters
    from dibs.worker.supervisor.monitoring import health, probes
except ImportError:  # the released versions have other names for these internals
    try:
        from dibs.metrics.tally import OutcomeCounters
        from dibs.worker.supervisor import health, probes
    except ImportError:
        from dibs.metrics.tally import Tally as OutcomeCounters
        from dibs.worker import health, probes

#: `import *` leaves out the names that other libraries have too.
PUBLIC_NAMES = [
    *dibs.__all__,
    *(name for name in ("Chunk", "Prefix", "Secret", "StepInfo", "Stream", "step") if hasattr(dibs, name)),
]
#: The members that only dibs' own packages use, although their names have no underscore. The reference omits them.
INTERNAL = {
    "Dibs": ("broker", "declared", "hooks", "listeners", "read_result"),
    "Job": ("of",),
    "Prepared": ("message", "options"),
    "Message": (
        "crashes",
        "is_suspect",
        "returns",
        "due",
        "expires",
        "unknown_since",
        "error",
        "keep",
        "is_private",
        "after_crash",
        "after_failure",
    ),
}


def interface():
    return sorted({*_names(), *_flags("dibs", _parser()), *_routes(), *_metrics()})


def is_public(kind, member):
    return not member.startswith("_") and member not in INTERNAL.get(kind.__name__, ())


def _names():
    yield from _function("dibs.dashboard.dashboard", dashboard)
    yield from _function("dibs.otel.instrument", instrument)
    if hasattr(dibs, "TaskOptions"):  # 0.1.0 has no Sentry, and lists the options as parameters
        from dibs import django, sentry, testing

        for name in testing.__all__:
            yield from _class(f"dibs.testing.{name}", getattr(testing, name))
        yield from (f"name dibs.django.{name}" for name in django.__all__)
        yield from _function("dibs.django.get_app", django.get_app)
        yield from _function("dibs.django.task_options", django.task_options)
        yield from _function("dibs.sentry.instrument", sentry.instrument)
        task = dibs.Dibs("memory://").task(interface)
        for name in dibs.TaskOptions.__optional_keys__:
            default = getattr(task.policy if hasattr(task.policy, name) else task.options, name)
            yield f"parameter dibs.Dibs.task {name}={default!r}"
    for name in PUBLIC_NAMES:
        value = getattr(dibs, name)
        yield f"name dibs.{name}"
        if inspect.isclass(value):
            yield from _class(f"dibs.{name}", value)
        elif inspect.isfunction(value):
            yield from _function(f"dibs.{name}", value)


def _class(name, kind):
    for base in kind.__mro__:
        if base is not kind and issubclass(base, BaseException):
            yield f"base {name} {base.__name__}"
        if not base.__module__.startswith("dibs."):
            continue
        for member in vars(base):
            value = getattr(kind, member, None)
            is_made_by_dibs = name in ("dibs.Task", "dibs.JobCall")
            if member == "__init__" and inspect.isfunction(value) and not is_made_by_dibs:
                yield from _function(name, value)
            elif is_public(kind, member) and hasattr(kind, member):
                yield f"name {name}.{member}"
                if inspect.isfunction(value):
                    yield from _function(f"{name}.{member}", value)


def _function(name, function):
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    for position, each in enumerate(parameters, 1):
        place = f" at {position}" if each.kind < each.VAR_POSITIONAL else ""
        default = "" if each.default is each.empty else f"={each.default!r}"
        yield f"parameter {name} {each.name}{default}{place}"


def _flags(command, parser):
    yield f"command {command}"
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, inner in action.choices.items():
                yield from _flags(f"{command} {name}", inner)
        elif action.dest != "help":
            yield from (f"flag {command} {flag}" for flag in action.option_strings)


def _routes():
    for route in dashboard(dibs.Dibs("memory://"), is_guarded=True).routes:
        yield from (f"route dashboard {method} {route.path}" for method in getattr(route, "methods", ["GET"]))
    yield from (f"route worker GET {path}" for path in re.findall(r'case "(/\w+)"', inspect.getsource(probes)))


def _metrics():
    families = [*OutcomeCounters([]).families(), *of_queues([]), *of_workers([])]
    if hasattr(dibs, "Limit"):
        from dibs.metrics import limits, schedules

        families += [*limits.of_limits(None), *schedules.of_schedules([])]
    yield from (f"metric {each.name} {each.kind}" for each in families)
    yield from (f"metric {name}" for name in re.findall(r'"(dibs_\w+)"', inspect.getsource(health)))


if __name__ == "__main__":
    print(*interface(), sep="\n")
