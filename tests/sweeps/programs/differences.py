"""The chosen differences between brokers. Each is a value of `Capabilities` and in `docs/reference/brokers.md`."""

from collections import Counter
from copy import deepcopy
from dataclasses import dataclass
from unittest.mock import ANY

from tests.sweeps.programs.steps import (
    Cancel,
    CancelAll,
    Deploy,
    End,
    Enqueue,
    KillWorker,
    PauseTask,
    Purge,
    Replay,
    RetryNow,
    StartNow,
    StopWorker,
)
from tests.sweeps.programs.tasks import CHANGING, QUEUES, has_keys, tasks_of

#: The counts that a view has for each limit and unique task.
OF_LIMITS = "running waiting delayed keys paused_keys"


def is_comparable(step, view, capabilities):  # noqa: C901, PLR0911, PLR0912 -- one for each difference
    """Tell whether a broker with these capabilities carries out this step as SQLite does."""
    match step:
        case Purge(state="delayed") | RetryNow():
            return capabilities.counts_held
        case StartNow(job) if _is_plain(job, view) or "dibs-flow" in view[job]["tags"]:
            return capabilities.counts_held  # otherwise it is refused, or the next owner forgets it
        case KillWorker() | StopWorker() | Deploy() if _is_stopping_in_a_pause(view):
            return capabilities.is_ledger_exact  # otherwise it is cancelled only when a worker receives it again
        case PauseTask(task) if _jobs(task, view, "ready"):
            return capabilities.counts_held  # otherwise such a job, if it has expired, dies before the pause ends
        case KillWorker() if any(_is_plain(job, view) for job in _jobs("pausable", view, "paused")):
            return capabilities.counts_held  # otherwise a kill between its copy and its acknowledgement doubles it
        case Deploy() if not has_keys(_options(CHANGING, view)) and _jobs(CHANGING, view, "ready", "delayed"):
            return capabilities.counts_held  # otherwise such a job is changed only when a worker receives it
        case Deploy(version) if _removes_a_tag_in_a_flow(version, view):
            return capabilities.counts_held  # otherwise the job may lose it, if it was added by a deployment
        case Deploy(version) if _is_contested(version, view) or _is_contested(view["code"]["version"], view):
            return not capabilities.pushes_deliveries  # as for any stopped worker
        case Enqueue(calls) if _debounces_beside_an_older_job(calls, view):
            return capabilities.counts_held  # otherwise the call is merged, even if that job was not debounced
        case Enqueue(calls) if _merges_across_queues(calls, view):
            return capabilities.is_ledger_exact  # otherwise the job shows its first queue until its run ends
        case CancelAll(task, "ready" | "delayed" as status) if any(
            _is_plain(job, view) for job in _jobs(task, view, status)
        ):
            return capabilities.is_ledger_exact
        case Cancel(job) if view[job]["status"] in {"ready", "delayed"} and _is_plain(job, view):
            return capabilities.is_ledger_exact  # otherwise it is cancelled only when a worker receives it
        case Purge(queue) if any(view[job]["queue"] == queue and _is_plain(job, view) for job in view["worker"]):
            return capabilities.is_ledger_exact  # otherwise such a job is unknown until its run ends
        case KillWorker() | StopWorker() | End(how="hand over") if _is_contested(view["code"]["version"], view):
            return not capabilities.pushes_deliveries  # otherwise either job may start, or they are merged
        case KillWorker() | StopWorker() | Deploy() if _waits_beside_a_flow(step, view):
            return capabilities.counts_held  # otherwise a new leader puts the flow's job behind the other
        case Replay(job) if _is_stopping_in_the_flow_of(job, view):
            return capabilities.counts_held  # otherwise a new leader repeats the cancel, and may include this job
        case Replay() if any(job.get("reason") == "dependency" and job["attempt"] > 1 for job in view.values()):
            return capabilities.is_ledger_exact  # otherwise the revived job shows attempt 1
    return True


def allow(view, step, calls, capabilities):
    """Return what a broker with these capabilities shows instead of SQLite's view."""
    view = deepcopy(view)
    if not capabilities.is_ledger_exact and isinstance(step, Cancel):
        view["step"]["answer"] = "requested"
    if not capabilities.counts_held:
        for queue in view.keys() & {f"queue {name}" for name in QUEUES}:
            view[queue] |= {"running": None, "delayed": None}
        _allow_early_keys(view, calls)
        _allow_early_tags(view, calls)
    return view


def _allow_early_keys(view, calls):
    """Let the limits count each job in a paused queue whose key is an output. SQLite may not know that key yet."""
    names = Counter(
        name
        for job, call in calls.items()
        if isinstance(call.key, str) and view[job].get("status") == "ready"
        if view[job]["queue"] in view["paused queues"]
        for name in _names_in_limits(call.task, view)
    )
    for name, jobs in names.items():
        counts = view["limits"].setdefault(name, dict.fromkeys(OF_LIMITS.split(), 0))
        counts |= {field: _Between(counts[field], counts[field] + jobs) for field in ("waiting", "keys")}


def _allow_early_tags(view, calls):
    """Let a job show a tag from an output, which SQLite learns only when a worker receives the job."""
    for job, call in calls.items():
        if isinstance(call.key, str) and view[job].get("status") in {"ready", "cancelled", "dead"}:
            view[job]["tags"] = _OneOf([view[job]["tags"], {"key": ANY} | view[job]["tags"]])


def _names_in_limits(task, view):
    options = _options(task, view)
    names = [f"limit {limit.name}" for limit in _limits(options)]
    return [*names, f"unique {task}"] if "unique" in options else names


def _limits(options):
    limits = options.get("limit", ())
    return limits if isinstance(limits, tuple) else [limits]


@dataclass(eq=False)
class _Between:
    """Equal to every count from `least` to `most`."""

    least: int
    most: int
    __hash__ = None

    def __eq__(self, count):
        return self.least <= count <= self.most


@dataclass(eq=False)
class _OneOf:
    """Equal to each of its values."""

    values: list
    __hash__ = None

    def __eq__(self, value):
        return value in self.values


def _is_contested(version, view):
    """Tell whether a rival may take the key of a running job after a restart in this version, in no fixed order."""
    for task in {view[job]["task"] for job in view["worker"]}:
        options = tasks_of(version)[task]
        rivals = _jobs(task, view, "ready", "delayed")
        if options != _options(task, view) or any(
            limit._terms.rate for limit in _limits(options)
        ):  # a rerun pays again
            rivals += _jobs(task, view, "running")[1:]
        if rivals and has_keys(options) and not _is_ordered(task, version):
            return True
    return False


def _waits_beside_a_flow(step, view):
    """Tell whether a task with keys but no order has waiting jobs both inside and outside of flows."""
    version = step.version if isinstance(step, Deploy) else view["code"]["version"]
    return any(
        len({"dibs-flow" in view[job]["tags"] for job in _jobs(task, view, "ready", "delayed")}) == 2
        for task, options in tasks_of(version).items()
        if has_keys(options) and not _is_ordered(task, version)
    )


def _is_ordered(task, version):
    return (version if task == CHANGING else task).endswith("ordered")


def _debounces_beside_an_older_job(calls, view):
    is_debounced = "debounced" in view["code"]["version"] and any(call.task == CHANGING for call in calls)
    return is_debounced and not view["code"]["older jobs"].isdisjoint(_jobs(CHANGING, view, "ready", "delayed"))


def _merges_across_queues(calls, view):
    return any(
        view[job]["queue"] != call.using.get("queue", "default")
        for call in calls
        if "unique" in _options(call.task, view)
        for job in _jobs(call.task, view, "ready", "delayed")
    )


def _is_stopping_in_a_pause(view):
    return any(_is_plain(job, view) and view[job]["queue"] in view["paused queues"] for job in _stopping(view))


def _is_stopping_in_the_flow_of(job, view):
    flow = view[job]["tags"].get("dibs-flow")
    return flow is not None and any(view[other]["tags"].get("dibs-flow") == flow for other in _stopping(view))


def _stopping(view):
    return [job for job, facts in view["worker"].items() if facts["is_stopping"]]


def _removes_a_tag_in_a_flow(version, view):
    kept = {"dibs-flow", tasks_of(version)[CHANGING].get("tags")}
    tags = [view[job]["tags"] for job in _jobs(CHANGING, view, "ready", "delayed", "running", "pending")]
    return any("dibs-flow" in each and each.keys() - kept for each in tags)


def _is_plain(job, view):
    return not has_keys(_options(view[job]["task"], view)) and "dibs-flow" not in view[job]["tags"]


def _options(task, view):
    return tasks_of(view["code"]["version"])[task]


def _jobs(task, view, *statuses):
    return [job for job, facts in view.items() if facts.get("task") == task and facts["status"] in statuses]
