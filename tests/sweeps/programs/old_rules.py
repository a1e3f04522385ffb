"""The invariant of deployments: a job waits only for what would also hold a new call."""

from dibs.model.keys import Keys, read_keys
from dibs.model.message import now_ms
from tests.sweeps.programs.tasks import CHANGING, NEVER


def find_old_rules(app, calls, infos):
    """Yield the id of each job that an old rule holds, with that rule. `infos` has the job of each call."""
    keys = read_keys(app.get_task(CHANGING).prepare(0, [], []).message.headers) or Keys()
    delayed = {info.id for call, info in infos.items() if "delay" in calls[call].using}
    for job, info in infos.items():
        if info.id != job or info.task != CHANGING or info.status not in {"ready", "delayed"}:
            continue
        own_delay_ms = 1000 * NEVER if job in delayed or info.attempt > 1 or info.snoozes else 0
        if info.status == "delayed" and info.due > now_ms() + own_delay_ms + keys.debounce:
            yield job, "debounce"
        for blocker in app.broker.gate.blockers(job):
            if not _is_declared(blocker, keys):
                yield job, blocker


def _is_declared(blocker, keys):
    keys = next((each for each in keys.more if (blocker.kind, blocker.name) == ("limit", each.limit)), keys)
    label = {"unique": keys.unique_label, "limit": keys.by_label, "fair": keys.fair_label}[blocker.kind]
    if blocker.label.partition("=")[0] != label.partition("=")[0]:
        return False
    if blocker.kind != "limit":
        return True
    reasons = {
        "full": blocker.allowed == keys.running,
        "order": keys.is_ordered,
        "rate": (blocker.rate, blocker.per) == (keys.rate, keys.per),
        "pause": True,
    }
    return blocker.name == keys.limit and reasons[blocker.reason]
