"""The app of the random programs. All tasks have one function, and differ in their options."""

import time
from contextvars import ContextVar
from functools import partial
from typing import Any

import msgspec

from dibs import Backoff, Bury, Checkpoint, Dibs, Ended, Limit, Retry, Snooze, Unique, current_job

QUEUES = ("default", "other")
#: Seconds that never pass in a test, and seconds that have passed before a call is enqueued.
NEVER, AT_ONCE = 4000, 0.001

#: Their children may have the same keys.
_Limit, _Unique = partial(Limit, covers_children=False), partial(Unique, covers_children=False)
#: The options of each task.
TASKS = {
    "plain": {},
    "pausable": {},
    "tagged": {"tags": "key"},
    "private": {"private": True},
    "urgent": {"priority": 8},
    "fair": {"fair": "key"},
    "unique": {"unique": _Unique("key")},
    "skipping": {"unique": _Unique(by="key", while_running="skip")},
    "debounced": {"unique": _Unique(by="key", debounce=NEVER)},
    "single": {"limit": _Limit("single", running=1).by("key")},
    "double": {"limit": _Limit("double", running=2).by("key")},
    "ordered": {"limit": _Limit("ordered", ordered=True).by("key")},
    "rated": {"limit": _Limit("rated", rate=1, per=NEVER, burst=3).by("key")},
    "costly": {"limit": _Limit("costly", rate=10, per=10 * NEVER, burst=12).by("key").cost("shard")},
    "joint": {
        "limit": (
            _Limit("joint", running=2),
            _Limit("single", running=1).by("key"),
            _Limit("costly", rate=10, per=10 * NEVER, burst=12).by("key").cost("shard"),
        )
    },
    "covering_unique": {"unique": Unique(by="key", covers_children=True)},
    "covering_skipping": {"unique": Unique(by="key", while_running="skip", covers_children=True)},
    "covering_single": {"limit": Limit("covering_single", running=1, covers_children=True).by("key")},
    "covering_double": {"limit": Limit("covering_double", running=2, covers_children=True).by("key")},
    "covering_ordered": {"limit": Limit("covering_ordered", ordered=True, covers_children=True).by("key")},
}
#: One more task, and its options in each version of the code. All calls have the same `shard`.
CHANGING = "changing"
VERSIONS = {
    "plain": {},
    "tagged": {"tags": "key"},
    "retagged": {"tags": "shard"},
    "fair": {"fair": "key"},
    "fair by shard": {"fair": "shard"},
    "unique": {"unique": _Unique("key")},
    "unique by shard": {"unique": _Unique("shard")},
    "debounced": {"unique": _Unique(by="key", debounce=NEVER)},
    "long debounced": {"unique": _Unique(by="key", debounce=4 * NEVER)},
    "single": {"limit": _Limit("changing", running=1).by("key")},
    "single by shard": {"limit": _Limit("changing", running=1).by("shard")},
    "single for all": {"limit": _Limit("changing", running=1)},
    "double": {"limit": _Limit("changing", running=2).by("key")},
    "renamed": {"limit": _Limit("renamed", running=1).by("key"), "tags": "key"},
    "rated": {"limit": _Limit("changing", rate=1, per=NEVER).by("key")},
    "slower": {"limit": _Limit("changing", rate=1, per=2 * NEVER).by("key")},
    "costly": {"limit": _Limit("changing", rate=5, per=5 * NEVER).by("key").cost("shard")},
    "ordered": {"limit": _Limit("changing", ordered=True).by("key")},
    "joint": {"limit": (_Limit("changing", running=2), _Limit("renamed", running=1).by("key"))},
    "all ordered": {"limit": _Limit("changing", ordered=True)},
}

#: The `End` step that the task carries out.
ENDING = ContextVar("ending")
#: The ways to end a run with an exception.
_RAISED = {
    "fail": lambda: OSError("failed"),
    "bury": lambda: Bury("buried"),
    "retry later": lambda: Retry(delay=NEVER),
    "pause the key": lambda: Retry(delay=NEVER, pause_limit=True),
    "snooze": lambda: Snooze(NEVER, "not yet"),
    "snooze at once": lambda: Snooze(0),
    "snooze the key": lambda: Snooze(NEVER, pause_limit=True),
}


class Call(msgspec.Struct, frozen=True, repr_omit_defaults=True):
    id: str
    task: str = "plain"
    #: A number, or the id of the call whose output is the key.
    key: int | str = 0
    #: "output", "ended" or "after", by the id of an earlier call.
    inputs: dict[str, str] = {}
    using: dict[str, Any] = {}


def tasks_of(version):
    """Return the options of each task in this version of the code."""
    return TASKS | {CHANGING: VERSIONS[version]}


def has_keys(options):
    return bool(options.keys() & {"unique", "limit"})


def make_app(url, namespace, version, has_checkpoints):
    app = Dibs(url, namespace=namespace, handover_timeout=120)
    app.header("tenant", in_unique_key=False)

    def work(key: Any, outputs: list[Any], ends: list[Ended[Any]], shard: int = 5) -> Any:
        step = ENDING.get()
        if step.how in _RAISED:
            error = _RAISED[step.how]()
            raise error
        match step.how:
            case "return no JSON":
                return object()
            case "fan out":
                return [call.output for call in prepare(app, step.children)]
            case "forget .output":
                return prepare(app, step.children)
        return " ".join(map(str, [current_job().id, *outputs, *(end.status for end in ends)]))[:100]

    def saving_work(
        key: Any, outputs: list[Any], ends: list[Ended[Any]], shard: int = 5, *, last: Checkpoint[int] = Checkpoint(0)
    ) -> Any:
        last.save(last.value + 1)
        return work(key, outputs, ends, shard)

    for queue in QUEUES:
        app.queue(queue)
    for name, options in tasks_of(version).items():
        app.task(name=name, retries=1, backoff=Backoff(first=0), **options)(saving_work if has_checkpoints else work)
    return app


def prepare(app, calls):
    """Prepare all calls, and return those that are not an input."""
    prepared = {}
    for call in calls:
        outputs = [prepared[job].output for job, edge in call.inputs.items() if edge == "output"]
        ends = [prepared[job].ended for job, edge in call.inputs.items() if edge == "ended"]
        after = [prepared[job] for job, edge in call.inputs.items() if edge == "after"]
        key = prepared[call.key].output if call.key in prepared else call.key
        task = app.get_task(call.task).using(id=call.id, after=after, **call.using)
        prepared[call.id] = task.prepare(key, outputs, ends)
    time.sleep(3 * AT_ONCE)
    return [each for job, each in prepared.items() if not any(job in call.inputs for call in calls)]
