"""The actions of the buttons: a table from each button's name to its change and its confirmation."""

import datetime as dt
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import NamedTuple

from dibs.brokers.flows.contract import Change
from dibs.dashboard import confirmed, job_actions
from dibs.dashboard.forms import Confirmation, Form
from dibs.dashboard.page import BadQuery
from dibs.dashboard.pages.jobs import AGES
from dibs.dashboard.source import DataSource
from dibs.errors import UnknownQueue
from dibs.ledger.job_info import Matches
from dibs.model.message import now_ms
from dibs.model.parsing.amounts import parse_rate, parse_seconds
from dibs.operations.actions import audit, impact
from dibs.operations.actions.retry_now import find_retries, retry
from dibs.operations.limits import reset_limit, resume_limit, set_limit
from dibs.operations.search import DeadFilters
from dibs.text.rates import format_period

_FILTER_LABELS = {
    "task": "of task",
    "tags": "with tags",
    "reason": "with reason",
    "error": "in error group",
    "since": "that died in the last",
}


class Action(NamedTuple):
    """The action of one button."""

    #: Makes the change, and returns how many items it changed.
    act: Callable[[DataSource, Form], int]
    #: The message afterwards. It must fit any count.
    message: str
    #: Builds the confirmation. None: the action needs none.
    question: Callable[[DataSource, Form], Confirmation] | None = None
    #: The label of the confirming button.
    verb: str = ""
    #: The field for the rest of the button's value.
    subject: str = "queue"
    #: The message if nothing was changed, where it differs.
    if_none: str = ""
    #: It has no confirmation, but a repetition could do more work.
    counts_once: bool = False


def _pause(source: DataSource, form: Form) -> int:
    source.control.pause(form.one("queue"))
    return 1


def _resume(source: DataSource, form: Form) -> int:
    source.control.resume(form.one("queue"))
    return 1


def _ask_pause_task(_: DataSource, form: Form) -> Confirmation:
    return Confirmation(
        f"Pause task {form.one('name')}?",
        warning="Its jobs wait and lose no attempt. Running jobs finish, and the other tasks of its queue go on.",
        number=("Minutes", None),
        allows_units=True,
        hint="You can also write 2h or 1 day. Leave it empty to pause the task until you resume it.",
    )


def _pause_task(source: DataSource, form: Form) -> int:
    seconds = parse_seconds(form.one("number"), unit=60) if form.optional("number") else None
    source.control.pause_task(form.one("name"), duration=seconds)
    return 1


def _ask_retry(source: DataSource, form: Form) -> Confirmation:
    jobs = find_retries(source.broker, _retry_filters(source, form), refuses_private=True)
    text = f"Start the waiting retries {_describe_filters(source, form)} now?"
    hint = f"{len(jobs):,} {'job waits' if len(jobs) == 1 else 'jobs wait'} for a retry."
    return Confirmation(text, confirmed.write_jobs(now_ms(), Matches(jobs)), hint=hint)


def _retry(source: DataSource, form: Form) -> int:
    filters = _retry_filters(source, form)
    counted = confirmed.read_jobs(form, source.ledger)
    found = counted.jobs if counted else find_retries(source.broker, filters, refuses_private=True)
    retries = retry(source.broker, (), filters, is_all=not filters, found=found)
    retries.raise_if_refused(source.broker)
    return len(retries.changed)


def _retry_filters(source: DataSource, form: Form) -> DeadFilters:
    filters = _filters(source, form, now_ms())
    return filters | {"queue": queue} if (queue := form.optional("queue")) else filters


def _by_name(change: Callable[[DataSource, str], object], message: str, question: str = "", verb: str = "") -> Action:
    """Return an action on one schedule or limit. In `question`, `{}` stands for its name."""

    def act(source: DataSource, form: Form) -> int:
        change(source, form.one("name"))
        return 1

    def ask(_: DataSource, form: Form) -> Confirmation:
        return Confirmation(question.format(form.one("name")))

    return Action(act, message, ask if question else None, verb, subject="name")


def _ask_limit(source: DataSource, form: Form) -> Confirmation:
    name = form.one("name")
    numbers = {each.name: each.allowed for each in source.limits.get().limits if each.kind == "limit"}
    return Confirmation(
        f"Change limit {name}?",
        warning="The number applies to all workers at once, and survives deployments until you reset it.",
        number=("Jobs at a time, per key", numbers.get(name, 1)),
    )


def _set_limit(source: DataSource, form: Form) -> int:
    set_limit(source.broker, form.one("name"), running=(running := form.number("number")))
    return running


def _resume_key(source: DataSource, form: Form) -> int:
    if source.hides_arguments:  # the count would confirm a guess
        raise BadQuery("This dashboard hides keys. Resume the whole limit instead.")
    name, _, label = form.one("key").partition("\t")
    return resume_limit(source.broker, name, label, is_typed=True)


def _ask_rate(source: DataSource, form: Form) -> Confirmation:
    name = form.one("name")
    rate, per = _find_rate(source, name)
    has_costs = any(each.name == name and each.has_costs for each in source.limits.get().limits)
    counted = "Units" if has_costs else "Starts"
    return Confirmation(
        f"Change the rate of {name}?",
        warning="The rate applies to all workers at once, and survives deployments until you reset it.",
        number=(f"{counted} per {format_period(per)}, per key", int(rate) if rate == int(rate) else rate),
        allows_units=True,
    )


def _set_rate(source: DataSource, form: Form) -> int:
    name, typed = form.one("name"), parse_rate(form.one("number"))
    _, per = _find_rate(source, name)
    if per is None and typed.period is not None:
        raise BadQuery(f"The period of limit {name!r} is unknown. Enter a bare number, which counts in that period.")
    set_limit(source.broker, name, rate=typed.starts if per is None else typed.per(per / 1000), per=per)
    return 1


def _find_rate(source: DataSource, name: str) -> tuple[float, int | None]:
    """Return a limit's rate, and its period in ms if that is known."""
    rates = {each.name: (each.rate, each.per) for each in source.limits.get().limits if each.rate}
    return rates.get(name, (1.0, None))


def _ask_purge(source: DataSource, form: Form) -> Confirmation:
    queue = form.one("queue")
    others = impact.as_sentence("purge", source.impact_of_purge(queue))
    later = "spared" if source.broker.capabilities.counts_held else "deleted too, until you answer"
    text, hint = f"Delete all queued jobs in queue {queue} permanently?", f"Jobs that arrive from now on are {later}."
    return Confirmation(text, {"asked": now_ms()}, hint=hint, others=others)


def _purge(source: DataSource, form: Form) -> int:
    return source.purge(form.one("queue"), min(form.number("asked"), now_ms()) if "asked" in form.fields else None)


def _ask_cancel(source: DataSource, form: Form) -> Confirmation:
    # Also for a waiting job: it may start before the answer.
    warning = "If the job is running, other jobs of its executor may be restarted."
    others = impact.as_sentence("cancel", impact.of_jobs(source.broker, "cancel", [form.one("id")]))
    return Confirmation(f"Cancel job {form.one('id')}?", warning=warning, others=others)


def _cancel(source: DataSource, form: Form) -> int:
    answers = source.cancel([form.one("id")])
    return sum(answer in {"cancelled", "requested"} for answer in answers.values())


def _replay(source: DataSource, form: Form) -> int:
    letters = form.letters()
    if not letters:
        raise BadQuery("No dead letter is selected. Select at least one and try again.")
    _count_others(source, "replay", letters.values())
    return sum(source.control.replay(ids, queue=queue) for queue, ids in letters.items())


def _drop(source: DataSource, form: Form) -> int:
    letters = form.letters()
    if not letters:
        raise BadQuery("No dead letter is selected. Select at least one and try again.")
    _count_others(source, "drop", letters.values())
    return sum(source.control.drop(ids, queue=queue) for queue, ids in letters.items())


def _replay_all(source: DataSource, form: Form) -> int:
    rate = parse_rate(form.one("number")).per(1) if form.optional("number") else None
    parts = _asked_about(source, form)
    _count_others(source, "replay", (ids for ids, _ in parts))
    if rate is not None and len(parts) > 1:  # a call for each queue would multiply the rate
        all_ids = _united(ids for ids, _ in parts)
        parts = [(all_ids, _filters(source, form, form.number("asked")))]
    return sum(source.control.replay(ids, per_second=rate, **filters) for ids, filters in parts)


def _drop_all(source: DataSource, form: Form) -> int:
    parts = _asked_about(source, form)
    _count_others(source, "drop", (ids for ids, _ in parts))
    return sum(source.control.drop(ids, **filters) for ids, filters in parts)


def _count_others(source: DataSource, change: Change, parts: Iterable[frozenset[str]]) -> None:
    audit.count_others(change, lambda: impact.of_jobs(source.broker, change, _united(parts)))


def _united(parts: Iterable[frozenset[str]]) -> frozenset[str]:
    return frozenset[str]().union(*parts)


def _asked_about(source: DataSource, form: Form) -> list[tuple[frozenset[str], DeadFilters]]:
    """Return the letters that the confirmation named, by queue. More jobs may have died since it was shown.

    They are selected by ids and filters, because on RabbitMQ several letters may have one id.

    Raises:
        BadQuery: the form does not carry them, and they include a letter that was stored after the question.
    """
    asked, count = form.number("asked"), form.number("count")
    found = confirmed.read_found(form, dict[str, frozenset[str]])
    if found is None:
        found = _fitting(source, form, asked)
    if sum(map(len, found.values())) > count:
        raise confirmed.refuse_more("dead letters")
    filters = _filters(source, form, asked)
    return [(ids, filters | {"queue": queue}) for queue, ids in found.items()]


def _filters(source: DataSource, form: Form, now: int) -> DeadFilters:
    """Return the page's filters, except the queue. An invalid one is an error, because it must not select all."""
    filters = DeadFilters()
    if task := form.optional("task"):
        filters["task"] = task
    if reason := form.optional("reason"):
        filters["reason"] = reason
    if error := form.optional("error"):
        filters["error"] = error
    if "tags" in form.fields:
        filters["tags"] = source.parse_tags(form.optional("tags"))
        if not filters["tags"]:
            raise BadQuery("The tag filter is empty. Nothing was changed.")
    if age := form.optional("since"):
        if age not in AGES:
            raise BadQuery(f"The form has an invalid age: {age!r:.40}.")
        filters["newer"] = dt.datetime.fromtimestamp(min(now, now_ms()) / 1000 - AGES[age], dt.UTC)
    return filters


def _fitting(source: DataSource, form: Form, asked: int) -> dict[str, frozenset[str]]:
    """Return the letters that fit the page's filters and were dead at that time, by queue."""
    filters = _filters(source, form, asked)
    found: dict[str, frozenset[str]] = {}
    for queue in _queues(source, form):
        try:
            found[queue] = source.dead_before(queue, filters, asked)
        except UnknownQueue:  # deleted just now, or another program's queue without dead letters
            if form.optional("queue"):
                raise
    return {queue: ids for queue, ids in found.items() if ids}


def _queues(source: DataSource, form: Form) -> list[str]:
    """Return the selected queue, or else all that may have dead letters. RabbitMQ's count omits those being read."""
    if named := form.optional("queue"):
        return [named]
    is_exact = source.broker.capabilities.is_ledger_exact
    return [queue.name for queue in source.status().queues if queue.dead or not is_exact]


def _ask_drop(source: DataSource, form: Form) -> Confirmation:
    letters = form.letters()
    text = f"Drop {_letters(sum(map(len, letters.values())))}?"
    others = impact.of_jobs(source.broker, "drop", _united(letters.values()))
    return Confirmation(text, warning=source.describe_namespaces(letters), others=impact.as_sentence("drop", others))


def _letters(count: int) -> str:
    return f"{count:,} dead letter{'s' if count != 1 else ''}"


def _all_fitting(change: Change) -> Callable[[DataSource, Form], Confirmation]:
    def ask(source: DataSource, form: Form) -> Confirmation:
        asked = now_ms()
        filters = _filters(source, form, asked)
        counts = source.count_dead_before(_queues(source, form), filters, asked)
        found = None
        if counts is None or sum(counts.values()) <= confirmed.MOST_CARRIED:
            found = _fitting(source, form, asked)
            counts = {queue: len(ids) for queue, ids in found.items()}
        count, queues = sum(counts.values()), [queue for queue in counts if counts[queue]]
        text = f"{change.capitalize()} {_letters(count)} {_describe_filters(source, form)}?"
        others = impact.of_search(
            source.broker, change, lambda: _united((found or _fitting(source, form, asked)).values())
        )
        about, warning = confirmed.write_fields(asked, count, found), source.describe_namespaces(queues)
        return Confirmation(text, about, warning, others=impact.as_sentence(change, others))

    return ask


def _ask_replay_all(source: DataSource, form: Form) -> Confirmation:
    return _all_fitting("replay")(source, form)._replace(
        number=("Jobs per second", None), allows_units=True, hint="Leave it empty to replay them all at once."
    )


def _describe_filters(source: DataSource, form: Form) -> str:
    queue = form.optional("queue")
    given = {name: form.optional(name) for name in _FILTER_LABELS}
    if given["error"] and (group := source.error_group(given["error"])):
        given["error"] += f" ({group.exception or group.reason} in {group.task or 'plain messages'})"
    parts = [f"{label} {given[name]}" for name, label in _FILTER_LABELS.items() if given[name]]
    return ", ".join([f"of queue {queue}" if queue else "of all queues", *parts])


ACTIONS: Mapping[str, Action] = MappingProxyType(
    {
        "pause": Action(_pause, "Paused. No job of this queue starts until you resume it."),
        "resume": Action(_resume, "Resumed."),
        "purge": Action(
            _purge,
            "{n} queued jobs deleted.",
            _ask_purge,
            "Delete jobs",
        ),
        "cancel": Action(
            _cancel,
            "Cancel requested. It has no effect if the job has already finished.",
            _ask_cancel,
            "Cancel job",
            subject="id",
        ),
        "cancel-all": Action(
            job_actions.cancel,
            "Cancel requested for {n}. A running job may still finish first.",
            job_actions.ask_cancel,
            "Cancel jobs",
            subject="which",
            if_none="Nothing was cancelled: the jobs no longer match.",
        ),
        "cancel-flow": Action(
            job_actions.cancel_whole_flow,
            "Cancel requested for the flow. A running job may still finish first.",
            job_actions.ask_cancel_flow,
            "Cancel flow",
            subject="id",
            if_none="Nothing was cancelled: the flow has finished.",
        ),
        "start-all": Action(
            job_actions.start,
            "{n} can start now; any others were no longer delayed. Pauses and limits still apply.",
            job_actions.ask_start,
            "Start now",
            subject="which",
            if_none="Nothing was started: the jobs are no longer delayed.",
        ),
        "replay": Action(_replay, "{n} replayed.", counts_once=True),
        "drop": Action(_drop, "{n} dropped.", _ask_drop, "Drop permanently"),
        "replay-all": Action(_replay_all, "{n} replayed.", _ask_replay_all, "Replay", subject="error"),
        "drop-all": Action(_drop_all, "{n} dropped.", _all_fitting("drop"), "Drop permanently", subject="error"),
        "retry": Action(
            _retry,
            "{n} waiting retries start now. Pauses and limits still apply.",
            _ask_retry,
            "Retry now",
            subject="error",
        ),
        "pause-task": Action(_pause_task, "Task paused.", _ask_pause_task, "Pause task", subject="name"),
        "resume-task": _by_name(
            lambda source, name: source.control.resume_task(name),
            "Task resumed. Its jobs can take up to 30 seconds to start.",
        ),
        "set-limit": Action(_set_limit, "Limit set to {n}.", _ask_limit, "Set limit", subject="name"),
        "set-rate": Action(_set_rate, "Rate changed.", _ask_rate, "Set rate", subject="name"),
        "reset-limit": _by_name(
            lambda source, name: reset_limit(source.broker, name), "Limit reset to the values in the code."
        ),
        "resume-limit": _by_name(
            lambda source, name: source.control.resume_limit(name), "No key of this limit is paused now."
        ),
        "resume-key": Action(_resume_key, "Key resumed.", subject="key"),
        "pause-schedule": _by_name(lambda source, name: source.schedules.pause(name), "Schedule paused."),
        "resume-schedule": _by_name(lambda source, name: source.schedules.resume(name), "Schedule resumed."),
        "run-schedule": _by_name(
            lambda source, name: source.schedules.run(name), "Job enqueued.", "Run schedule {} now?", "Run now"
        ),
        "remove-schedule": _by_name(
            lambda source, name: source.schedules.remove(name),
            "Schedule removed.",
            "Remove schedule {} and its history?",
            "Remove",
        ),
    }
)


def carry_out(name: str, source: DataSource, form: Form) -> dict[str, object]:
    """Run an action inside `acting`, and return the query from which `message_for` makes its message."""
    did: dict[str, object] = {"did": name, "n": ACTIONS[name].act(source, form)}
    others = audit.others(name.removesuffix("-all"))
    return did if others == 0 else did | {"others": others or "unknown"}


def message_for(did: str | None, count: str | None, others: str | None, again: str | None = None) -> str | None:
    """Return the message for a completed action, or None if the address names no action."""
    if again:
        first = message_for(did, count, others) or "The outcome is not known yet."
        return f"{first} This form had already been sent, so nothing was repeated."
    if did is None or did not in ACTIONS:
        return None
    number = _read_count(count)
    if number == 0 and ACTIONS[did].if_none:
        return ACTIONS[did].if_none
    message = ACTIONS[did].message.replace("{n}", "?" if number is None else str(number))
    return f"{message} {impact.as_sentence(did.removesuffix('-all'), _read_count(others or '0'))}".rstrip()


def _read_count(text: str | None) -> int | None:
    return int(text) if text and text.isdecimal() and len(text) < 10 else None
