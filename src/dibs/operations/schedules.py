"""`app.schedules`: declares, stores and reports schedules. The command line and the dashboard use it too."""

import datetime as dt
import functools
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.client.enqueuer import Enqueuer, without_draft
from dibs.client.guard import guarded_methods
from dibs.client.state import App, state_of, view_of
from dibs.errors import BadName, BadOption, BadTask, MessageTooLarge, UnknownSchedule
from dibs.job import Job, Prepared
from dibs.model import codec
from dibs.model.message import new_id, now_ms
from dibs.model.names import check_name
from dibs.model.options import Options
from dibs.model.serialization.encrypted import has_secret
from dibs.operations.schedule_catalog import make_catalog, selection_of, with_sql_parts
from dibs.schedules import changes
from dibs.schedules.changes import Change, Put, Ran, Remove, Restore, SetPaused, TickEnded, amend
from dibs.schedules.info import ScheduleInfo
from dibs.schedules.records import CALL_BYTES, NAME_BYTES, Definition, Record, time_after, times_of
from dibs.schedules.registrations import pack
from dibs.schedules.rules import Cron, Every
from dibs.schedules.task_catalog import Catalog, Origin, follow, pack_catalog, with_origin
from dibs.task import AnyTask
lazy from dibs.operations.actions import audit
lazy from dibs.operations.schedule_report import describe


@guarded_methods
class Schedules:
    """The schedules of an app's namespace. Use it as `app.schedules`; iterating yields each `ScheduleInfo`.

    Every method except `declare` can raise `BrokerError`. In a coroutine, iterate with `async for`.
    """

    def __init__(self, app: App, declared: dict[str, Callable[[], Definition]]) -> None:
        self._app = app
        self._in_thread = state_of(app).in_thread
        self._declared = declared

    @property
    def _broker(self) -> Broker:
        return view_of(self._app)

    def declare(self, name: str, rule: Cron | Every, call: Prepared[Any]) -> None:
        """Declare a schedule at import. Workers store it when they start, and end it when the code no longer has it.

        Args:
            name: at most 170 bytes.
            rule: a `Cron` or an `Every`.
            call: the result of `task.prepare(...)`, without `at=`, `id=` or a datetime for `expires=`.

        Raises:
            BadName: the name is invalid or is already declared.
            BadOption: the rule or the call is invalid, or 30,000 schedules are declared.
            MessageTooLarge: the arguments and headers have more than 16 KiB.
        """
        definition = _check_size(_define(name, rule, call, is_declared=True))
        self._check_zone(name, rule)
        self._declare(name, lambda: definition)
        state_of(self._app).origins.record()

    def put(self, name: str, rule: Cron | Every, call: Prepared[Any]) -> None:
        """Store a schedule at run time. Arguments and errors are those of `declare`.

        Replacing a schedule keeps its pause and its last ticks, and its next time if the rule is the same. Each tick
        uses the task's options in the workers' present code, except those that the call set with `using`.
        """
        definition = _define(name, rule, call, is_declared=False)
        self._check_zone(name, rule)
        if name in self._declared:
            raise changes.declared_error(name)
        enqueuer = Enqueuer(self._app)
        (template,) = enqueuer.with_headers([definition.template])
        definition = _check_size(replace(definition, template=template))
        enqueuer.check([template])
        enqueuer.create_default()
        if task := self._app.tasks.get(template.task or ""):
            definition = with_origin(definition, Origin(tuple(sorted(call._own)), selection_of(task)))  # noqa: SLF001
        self._change(Put(name, definition, now_ms()))

    def pause(self, name: str) -> None:
        """Stop a schedule's ticks until `resume`. The pause survives deployments. Raises `UnknownSchedule`."""
        self._change(SetPaused(_check_name(name), is_paused=True, at=now_ms()))
        self._record("pause-schedule", name)

    def resume(self, name: str) -> None:
        """Continue with the next tick; those during the pause never run. Raises `UnknownSchedule`."""
        self._change(SetPaused(_check_name(name), is_paused=False, at=now_ms()))
        self._record("resume-schedule", name)

    def run(self, name: str) -> Job[Any]:
        """Enqueue a job of the schedule now, with an ordinary id. Raises `UnknownSchedule`.

        This ignores a pause, a delay and an unfinished job, and does not change the next time.
        """
        if _check_name(name) in self._declared:
            Enqueuer(self._app).create_default()
        if not (records := self._read(name)):
            raise changes.unknown_error(name, self._declared)
        definition, now = self._follow(records[0].definition), now_ms()
        if definition != records[0].definition:  # so that workers look for the job in the right queue
            self._change(amend(records[0], definition=definition))
        following = time_after(definition.rule(), now)
        distance = time_after(definition.rule(), following) - following
        message = definition.make_job(new_id(now), tick=now, distance=distance, now=now)
        self._change(Ran(name, message.id, now))  # first, so that its end finds it in the history
        if merged := self._broker.send([message]):
            self._change(TickEnded(name, message.id, "skipped", now))
            message = replace(message, id=merged[message.id])
        self._record("run-schedule", name)
        return Job.of([message], self._app, is_ours=True)[0]

    def remove(self, name: str) -> None:
        """Delete a schedule and its history. Jobs that are already enqueued still run.

        Raises:
            UnknownSchedule: there is no such schedule.
            BadName: the schedule is declared in the code.
        """
        if _check_name(name) in self._declared:
            raise changes.declared_error(name)
        self._change(Remove(name))
        self._record("remove-schedule", name)

    def get(self, name: str) -> ScheduleInfo | None:
        """Return the schedule with this name, or None."""
        return next(iter(self._describe(self._read(_check_name(name)))), None)

    def __iter__(self) -> Iterator[ScheduleInfo]:
        """Iterate over the stored schedules and those that this app declares, sorted by name."""
        return iter(self._describe(self._read(None)))

    def __contains__(self, name: str) -> bool:
        """Tell whether a schedule has this name."""
        return bool(self._read(_check_name(name)))

    async def aput(self, name: str, rule: Cron | Every, call: Prepared[Any]) -> None:
        """Call `put` without blocking the event loop."""
        await self._in_thread(self.put, name, rule, call)

    async def apause(self, name: str) -> None:
        """Call `pause` without blocking the event loop."""
        await self._in_thread(self.pause, name)

    async def aresume(self, name: str) -> None:
        """Call `resume` without blocking the event loop."""
        await self._in_thread(self.resume, name)

    async def arun(self, name: str) -> Job[Any]:
        """Call `run` without blocking the event loop."""
        return await self._in_thread(self.run, name)

    async def aremove(self, name: str) -> None:
        """Call `remove` without blocking the event loop."""
        await self._in_thread(self.remove, name)

    async def aget(self, name: str) -> ScheduleInfo | None:
        """Call `get` without blocking the event loop."""
        return await self._in_thread(self.get, name)

    async def __aiter__(self) -> AsyncIterator[ScheduleInfo]:
        """Iterate without blocking the event loop."""
        for schedule in await self._in_thread(self.__iter__):
            yield schedule

    def _declare_task(self, task: AnyTask, rule: Cron | Every) -> None:
        """Declare the schedule of `@app.task(schedule=...)`. The task's annotations may not be resolvable yet."""
        _check_rule(_check_name(task.name), rule)
        self._check_zone(task.name, rule)
        _check_options(task.name, task.options)
        if not task.signature.fits_no_arguments:
            raise BadTask(
                f"Task {task.name} has required parameters, so schedule= cannot call it. Give them defaults, or "
                f'write app.schedules.declare("NAME", {rule!r}, {task.name.rpartition(".")[2]}.prepare(...)).'
            )
        self._declare(task.name, functools.cache(lambda: _define(task.name, rule, task.prepare(), is_declared=True)))

    def _check_zone(self, name: str, rule: Cron | Every) -> None:
        """Accept UTC as the default. A Django project may have another zone."""

    def _declare(self, name: str, define: Callable[[], Definition]) -> None:
        if name in self._declared:
            raise BadName(f"Schedule {name!r} is already declared. Give each its own name, such as {name + '-2'!r}.")
        changes.check_count(name, len(self._declared))
        state = state_of(self._app)

        def finish() -> Definition:  # at each use, because a header may be declared after the schedule
            definition = define()
            return replace(definition, template=state.finish_key(definition.template))

        self._declared[name] = finish

    def _pack(self) -> bytes:
        """Return `Registration.declared`. Raises `UnknownQueue` for a queue that the app lacks."""
        if not self._declared:
            return b""
        definitions = [define() for define in self._declared.values()]
        Enqueuer(self._app).check([definition.template for definition in definitions])
        return pack(definitions)

    def _pack_catalog(self) -> bytes:
        """Return the tasks' options for `Registration.catalog`."""
        tasks = list(self._app.tasks.values())  # evaluating an annotation may import more
        return pack_catalog(with_sql_parts(self._catalog(tasks), tasks))

    def _catalog(self, tasks: Iterable[AnyTask]) -> Catalog:
        state = state_of(self._app)
        return make_catalog(tasks, state.queues.names | state.queues.families, is_complete=state.find_task is None)

    def _follow(self, definition: Definition) -> Definition:
        task = self._app.tasks.get(definition.template.task or "")
        return definition if task is None else follow(definition, self._catalog([task]))

    def _change(self, change: Change) -> None:
        first: list[Change] = []
        if define := self._declared.get(change.name):  # no worker may have stored it yet
            Enqueuer(self._app).create_default()
            first.append(Restore(change.name, Record.new(define(), now_ms())))
        try:
            self._broker.schedules.change([*first, change])
        except UnknownSchedule:
            raise changes.unknown_error(change.name, self._declared) from None

    def _record(self, action: str, name: str) -> None:
        """Record an operator's change. An application that manages its users' schedules would flood the audit."""
        if audit.is_operator():
            audit.record(self._broker, action, [name])

    def _read(self, name: str | None) -> list[Record]:
        records = {record.name: record for record in self._broker.schedules.read(name)}
        for each in self._declared if name is None else self._declared.keys() & {name}:
            if each not in records:
                records[each] = Record.new(self._declared[each](), now_ms())
        return [records[each] for each in sorted(records)]

    def _describe(self, records: Sequence[Record]) -> list[ScheduleInfo]:
        catalog = self._catalog(filter(None, map(self._app.tasks.get, {each.task for each in records})))
        records = [replace(each, definition=follow(each.definition, catalog)) for each in records]
        return describe(self._broker, records, self._app.tasks)


def _check_name(name: str) -> str:
    return check_name(name, "schedule", NAME_BYTES)


def _check_rule(name: str, rule: object) -> None:
    if not isinstance(rule, Cron | Every):
        raise BadOption(
            f'Schedule {name!r}: {rule!r:.60} is not a rule. Write Cron("0 3 * * *") or Every(minutes=5).'
        )


def _check_options(name: str, options: Options) -> None:
    for option in ("at", "id", "expires"):
        if isinstance(getattr(options, option), str | dt.datetime):
            raise BadOption(
                f"Schedule {name!r} cannot have a fixed {option}=, because each tick gets its own id and times. "
                "Use relative options, as in task.using(delay=10, expires=3600).prepare(...)."
            )


def _define(name: str, rule: Cron | Every, call: object, *, is_declared: bool) -> Definition:
    _check_rule(_check_name(name), rule)
    if not isinstance(call, Prepared) or call.options is None:
        raise BadOption(f"Schedule {name!r} needs a call such as task.prepare(7), not a {type(call).__name__}.")
    if call._inputs:  # noqa: SLF001 -- not part of the public interface
        raise BadOption(
            f"The call of schedule {name!r} waits for other calls, which could run only once. Schedule a task that "
            "prepares the calls and returns the last one's .output."
        )
    if is_declared and has_secret(call.message.body):
        raise BadOption(
            f"Schedule {name!r} cannot be declared with a Secret, because each worker would declare another token. "
            "Let the task look the value up, or store the schedule with app.schedules.put."
        )
    _check_options(name, call.options)
    return Definition(
        name=name,
        times=times_of(rule),
        catch_up=rule.catch_up,
        overlap=rule.overlap,
        template=replace(
            without_draft(call.message) if is_declared else call.message, id="", enqueued=None, due=None, expires=None
        ),
        delay=call.options.due(0) or 0,
        expires=call.options.deadline(0),
        is_declared=is_declared,
    )


def _check_size(definition: Definition) -> Definition:
    if (size := len(definition.template.body) + len(codec.encode(definition.template.headers))) > CALL_BYTES:
        raise MessageTooLarge(
            f"The arguments and headers of schedule {definition.name!r} have {size:,} bytes; the limit is "
            f"{CALL_BYTES:,}. Pass an id, and let the task load the data."
        )
    return definition
