"""What buttons do: one table from a button's name to the change that it makes, and what is asked first."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple, cast

from dibs.client.limits import reset_limit, set_limit
from dibs.client.search import DeadFilters
from dibs.control import RetryFilters
from dibs.dashboard.page import BadQuery
from dibs.dashboard.pages.jobs import AGES
from dibs.dashboard.source import DataSource
from dibs.model.message import now_ms
from dibs.text.rates import format_period

#: Of a number in a form, at the most: times in ms have 13.
_DIGITS = 15
_FILTER_WORDS = {
    "task": "of task",
    "tags": "with tags",
    "reason": "with reason",
    "error": "in error group",
    "since": "that died in the last",
}


class Form(NamedTuple):
    """What a form carried, by name. A letter is `queue<TAB>id`, as job ids are told apart in their queue alone."""

    fields: Mapping[str, Sequence[str]]

    def one(self, name: str) -> str:
        """Return a field that must be there.

        Raises:
            BadQuery: it is not.
        """
        values = self.fields.get(name) or [""]
        if not values[0]:
            raise BadQuery(f"The form field {name!r} is missing.")
        return values[0]

    def optional(self, name: str) -> str:
        """Return a field, or "" if it is missing."""
        return (self.fields.get(name) or [""])[0]

    def letters(self) -> dict[str, frozenset[str]]:
        """Return the letters that were ticked, by queue."""
        found: dict[str, set[str]] = {}
        for value in self.fields.get("letter", ()):
            queue, tab, job_id = value.partition("\t")
            if tab:
                found.setdefault(queue, set()).add(job_id)
        return {queue: frozenset(ids) for queue, ids in found.items()}

    def number(self, name: str) -> int:
        """Return a field that must be there, and a number.

        Raises:
            BadQuery: it is not.
        """
        value = self.one(name)
        if not value.isdecimal() or len(value) > _DIGITS:
            raise BadQuery(f"The form field {name!r} is not a number: {value!r:.40}.")
        return int(value)

    def amount(self, name: str) -> float:
        """Return a field that must be a number, which may have a fraction. Raises `BadQuery` otherwise."""
        typed = self.one(name)
        try:
            return float(typed)
        except ValueError as error:
            raise BadQuery(f"The form field {name!r} is not a number: {typed!r:.40}.") from error


class Confirmation(NamedTuple):
    """What is asked before something is done."""

    text: str
    #: Fields that the answer carries besides those of the form: what the question was about.
    about: Mapping[str, int] = MappingProxyType({})
    #: A side effect to know about before answering.
    warning: str = ""
    #: The label and the initial value of a number to enter. Without an initial value, the field may stay empty.
    number: tuple[str, float | None] | None = None
    allows_fractions: bool = False
    #: Explains the number.
    hint: str = ""


class Action(NamedTuple):
    """One thing that a button does."""

    #: Does it, and returns how many it was done to.
    act: Callable[[DataSource, Form], int]
    #: What is said afterwards: of one, of none, of many.
    said: str
    #: What is asked before; None: nothing.
    question: Callable[[DataSource, Form], Confirmation] | None = None
    #: The word on the button that does it.
    verb: str = ""
    #: The field for the rest of the button's value.
    subject: str = "queue"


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
        hint="Leave it empty to pause the task until you resume it.",
    )


def _pause_task(source: DataSource, form: Form) -> int:
    seconds = form.number("number") * 60 if form.optional("number") else None
    source.control.pause_task(form.one("name"), duration=seconds)
    return 1


def _ask_retry(source: DataSource, form: Form) -> Confirmation:
    return Confirmation(f"Start the waiting retries {_describe_filters(source, form)} now?")


def _retry(source: DataSource, form: Form) -> int:
    filters = _filters(source, form, now_ms())
    if queue := form.optional("queue"):
        filters["queue"] = queue
    return source.control.retry(all=not filters, **cast("RetryFilters", filters))  # it refuses any other filter


def _by_name(change: Callable[[DataSource, str], object], said: str, question: str = "", verb: str = "") -> Action:
    """Return an action on one schedule or limit. In `question`, `{}` stands for its name."""

    def act(source: DataSource, form: Form) -> int:
        change(source, form.one("name"))
        return 1

    def ask(_: DataSource, form: Form) -> Confirmation:
        return Confirmation(question.format(form.one("name")))

    return Action(act, said, ask if question else None, verb, subject="name")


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


def _ask_rate(source: DataSource, form: Form) -> Confirmation:
    name = form.one("name")
    rates = {each.name: (each.rate, each.per) for each in source.limits.get().limits if each.rate}
    rate, per = rates.get(name, (1.0, None))
    return Confirmation(
        f"Change the rate of {name}?",
        warning="The rate applies to all workers at once, and survives deployments until you reset it.",
        number=(f"Starts per {format_period(per)}, per key", int(rate) if rate == int(rate) else rate),
        allows_fractions=True,
    )


def _set_rate(source: DataSource, form: Form) -> int:
    set_limit(source.broker, form.one("name"), rate=form.amount("number"))
    return 1


def _ask_cancel(_: DataSource, form: Form) -> Confirmation:
    # Also for a waiting job: it may start before the answer.
    warning = "If the job is running, other jobs of its executor may be restarted."
    return Confirmation(f"Cancel job {form.one('id')}?", warning=warning)


def _cancel(source: DataSource, form: Form) -> int:
    answers = source.cancel([form.one("id")])
    return sum(answer in {"cancelled", "requested"} for answer in answers.values())


def _replay(source: DataSource, form: Form) -> int:
    letters = form.letters()
    if not letters:
        raise BadQuery("No dead letter is selected. Select at least one and try again.")
    return sum(source.control.replay(ids, queue=queue) for queue, ids in letters.items())


def _drop(source: DataSource, form: Form) -> int:
    letters = form.letters()
    if not letters:
        raise BadQuery("No dead letter is selected. Select at least one and try again.")
    return sum(source.control.drop(ids, queue=queue) for queue, ids in letters.items())


def _replay_all(source: DataSource, form: Form) -> int:
    rate = form.amount("number") if form.optional("number") else None
    parts = _asked_about(source, form)
    if rate is not None and len(parts) > 1:  # a call for each queue would multiply the rate
        all_ids = frozenset[str]().union(*(ids for ids, _ in parts))
        parts = [(all_ids, _filters(source, form, form.number("asked")))]
    return sum(source.control.replay(ids, per_second=rate, **filters) for ids, filters in parts)


def _drop_all(source: DataSource, form: Form) -> int:
    return sum(source.control.drop(ids, **filters) for ids, filters in _asked_about(source, form))


def _asked_about(source: DataSource, form: Form) -> list[tuple[frozenset[str], DeadFilters]]:
    """Return the letters that the question was about, by queue: others may have died while somebody thought.

    By their ids and the filters: on RabbitMQ several letters may have one id.

    Raises:
        BadQuery: one is among them that was not there, as its worker's clock is behind, or it says no time.
    """
    asked, count = form.number("asked"), form.number("count")
    found = _fitting(source, form, asked)
    if sum(map(len, found.values())) > count:
        raise BadQuery("Nothing was done: more dead letters match now than you confirmed. Reload the list.")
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
    found = {queue: source.dead_before(queue, filters, asked) for queue in _queues(source, form)}
    return {queue: ids for queue, ids in found.items() if ids}


def _queues(source: DataSource, form: Form) -> list[str]:
    """Return the queue that is meant, or all that have dead letters."""
    named = form.optional("queue")
    return [named] if named else [queue.name for queue in source.board().queues if queue.dead]


def _ticked(verb: str) -> Callable[[DataSource, Form], Confirmation]:
    def ask(source: DataSource, form: Form) -> Confirmation:
        letters = form.letters()
        text = f"{verb} {_letters(sum(map(len, letters.values())))}?"
        return Confirmation(text, warning=source.describe_namespaces(letters))

    return ask


def _letters(count: int) -> str:
    return f"{count:,} dead letter{'s' if count != 1 else ''}"


def _all_fitting(verb: str) -> Callable[[DataSource, Form], Confirmation]:
    def ask(source: DataSource, form: Form) -> Confirmation:
        asked = now_ms()
        filters = _filters(source, form, asked)
        counts = {queue: source.count_dead_before(queue, filters, asked) for queue in _queues(source, form)}
        count, queues = sum(counts.values()), [queue for queue in counts if counts[queue]]
        text = f"{verb} {_letters(count)} {_describe_filters(source, form)}?"
        return Confirmation(text, {"asked": asked, "count": count}, source.describe_namespaces(queues))

    return ask


def _ask_replay_all(source: DataSource, form: Form) -> Confirmation:
    return _all_fitting("Replay")(source, form)._replace(
        number=("Jobs per second", None), allows_fractions=True, hint="Leave it empty to replay them all at once."
    )


def _describe_filters(source: DataSource, form: Form) -> str:
    queue = form.optional("queue")
    given = {name: form.optional(name) for name in _FILTER_WORDS}
    if given["error"] and (group := source.error_group(given["error"])):
        given["error"] += f" ({group.exception or group.reason} in {group.task or 'plain messages'})"
    parts = [f"{words} {given[name]}" for name, words in _FILTER_WORDS.items() if given[name]]
    return ", ".join([f"of queue {queue}" if queue else "of all queues", *parts])


ACTIONS: Mapping[str, Action] = MappingProxyType(
    {
        "pause": Action(_pause, "Paused. No job of this queue starts until you resume it."),
        "resume": Action(_resume, "Resumed."),
        "purge": Action(
            lambda source, form: source.purge(form.one("queue")),
            "{n} waiting jobs deleted.",
            lambda _, form: Confirmation(f"Delete all waiting jobs in queue {form.one('queue')} permanently?"),
            "Delete jobs",
        ),
        "cancel": Action(
            _cancel,
            "Cancel requested. It has no effect if the job has already finished.",
            _ask_cancel,
            "Cancel job",
            subject="id",
        ),
        "replay": Action(_replay, "{n} replayed."),
        "drop": Action(_drop, "{n} dropped.", _ticked("Drop"), "Drop permanently"),
        "replay-all": Action(_replay_all, "{n} replayed.", _ask_replay_all, "Replay", subject="error"),
        "drop-all": Action(_drop_all, "{n} dropped.", _all_fitting("Drop"), "Drop permanently", subject="error"),
        "retry": Action(_retry, "{n} waiting retries start now.", _ask_retry, "Retry now", subject="error"),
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


def said(did: str | None, count: str | None) -> str | None:
    """Return what is said of an action that was done; None where the address was made up."""
    action = ACTIONS.get(did or "")
    if action is None:
        return None
    return action.said.replace("{n}", count if count and count.isdecimal() and len(count) < 10 else "?")
