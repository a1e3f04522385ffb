"""Describes stored schedules for people, with the current state of their unfinished jobs."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.schedules import ending_of
from dibs.errors import BadArguments, BadOption, BadTask, BrokerError, SecretError
from dibs.ledger.job_info import JobInfo
from dibs.model.body import Unreadable, as_written
from dibs.model.message import Message, now_ms
from dibs.schedules.changes import TickEnded, summarize_error
from dibs.schedules.info import ScheduleInfo, TickInfo
from dibs.schedules.live_workers import LiveWorkers
from dibs.schedules.records import Record, Tick, to_moment
from dibs.schedules.stalls import find_silence
from dibs.schedules.status import status_of
from dibs.task import AnyTask


def describe(
    broker: Broker, records: Sequence[Record], tasks: Mapping[str, AnyTask], *, reads_ledger: bool = True
) -> list[ScheduleInfo]:
    """Describe schedules. Without the ledger, jobs appear as the workers last recorded them."""
    if reads_ledger and (ids := [job_id for record in records for job_id in _open_ids(record)]):
        with suppress(BrokerError):
            jobs, is_exact = broker.ledger.find(ids), broker.capabilities.is_ledger_exact
            records = [_refresh(record, jobs, is_exact=is_exact) for record in records]
    if not all(record.definition.is_declared for record in records):
        with suppress(BrokerError):
            crew = LiveWorkers(broker.schedules.members())
            records = [_check_task(record, crew) for record in records]
    now = now_ms()
    described = (_describe(record, tasks, now) for record in records)
    return [replace(each, status=status_of(each, now)) for each in described]


def _open_ids(record: Record) -> list[str]:
    """Return the jobs whose state can still change. The last one may be replayed."""
    return record.unfinished() + [tick.job_id(record.name) for tick in record.ticks[-1:] if tick.status == "dead"]


def _refresh(record: Record, jobs: Mapping[str, JobInfo], *, is_exact: bool) -> Record:
    name = record.name
    for job_id in _open_ids(record):
        if (job := jobs.get(job_id)) and job.id != job_id:  # merged into another job of a unique task
            record = record.with_tick(job_id, status="skipped")
        elif job:
            error = summarize_error(None, job.error) if job.error or job.attempt > 1 else None
            unfinished = TickEnded(name, job_id, "running" if job.status == "running" else "waiting", 0, error)
            record = (ending_of(name, job) or unfinished).change(record) or record
        elif is_exact and job_id in record.unfinished():
            record = record.with_tick(job_id, status="gone")
    return record


def _check_task(record: Record, crew: LiveWorkers) -> Record:
    """Report a removed task before the next tick does. The task may also have moved to another queue."""
    if record.definition.is_declared or not crew.lacks_task(record.definition):
        return record
    return replace(record, obstacle=crew.find_obstacle(crew.follow(record.definition)))


def _describe(record: Record, tasks: Mapping[str, AnyTask], now: int) -> ScheduleInfo:
    definition, template = record.definition, record.definition.template
    rule, next_at, silence, rule_error = None, None, None, record.rule_error
    try:
        rule = definition.rule()
        if not record.is_paused:
            moment = to_moment(record.position.tick_after(rule, record.position.cursor))
            next_at = moment.astimezone(rule.after(moment).tzinfo)
            silence = find_silence(record, rule, now)
    except BadOption as error:
        rule_error = str(error)
    return ScheduleInfo(
        name=record.name,
        rule=rule,
        zone="UTC" if isinstance(definition.times, int) else definition.times[1],
        task=template.task or "",
        queue=record.queue,
        body=None if template.is_private else as_written(template.body, template.headers),
        delay=definition.delay / 1000,
        is_declared=definition.is_declared,
        is_paused=record.is_paused,
        is_asleep=record.is_asleep,
        created_at=to_moment(record.created),
        next_at=next_at,
        last_success_at=None if record.last_success is None else to_moment(record.last_success),
        error=rule_error or silence or _join_errors(record) or _find_mismatch(template, tasks),
        ticks=[_describe_tick(record.name, tick) for tick in reversed(record.ticks)],
    )


def _join_errors(record: Record) -> str | None:
    if record.stall and record.job_error:
        return f"{record.stall} Last error: {record.job_error}"
    return record.stall or record.job_error


def _describe_tick(name: str, tick: Tick) -> TickInfo:
    return TickInfo(
        at=to_moment(tick.time),
        status=tick.status,
        job_id=None if tick.status in {"skipped", "missed"} else tick.job_id(name),
        is_manual="@" not in tick.job_id(name),
    )


def _find_mismatch(template: Message, tasks: Mapping[str, AnyTask]) -> str | None:
    """Report arguments that no longer fit before a tick fails. An unknown task may belong to another program."""
    try:
        if task := tasks.get(template.task or ""):
            task.signature.decode_job(template)
    except (BadArguments, BadTask, Unreadable) as error:
        if isinstance(error.__cause__, SecretError):  # a plain value for a `Secret` fits, and a tool needs no key
            return None
        return summarize_error("bad-arguments", None if template.is_private else str(error))
    return None
