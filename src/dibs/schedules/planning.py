"""Decides which due ticks of a schedule get a job: catch-up and overlap. It reads no clock and stores nothing."""

from collections import deque

from msgspec.structs import replace

from dibs.errors import BadOption
from dibs.schedules.changes import Advance
from dibs.schedules.live_workers import LiveWorkers
from dibs.schedules.records import Position, Record, Tick, time_after
from dibs.schedules.rules import Cron, Every

#: The most missed ticks that get a job.
CATCH_UP = {"none": 0, "last": 1, "all": 100}
#: Ms that a tick may be late while workers run. RabbitMQ needs up to 45 seconds to replace a frozen leader.
_GRACE = 60_000
#: Ms before a rule that could not be evaluated is tried again.
_RETRY = 60_000


def decide(record: Record, crew: LiveWorkers, *, now: int, up_since: int, saves: int) -> Advance:
    """Plan the ticks with the task's present options, and note if no worker can run their jobs."""
    definition, advance = crew.follow(record.definition), plan(record, now=now, up_since=up_since)
    obstacle = crew.find_obstacle(definition) if advance.ticks or advance.dropped else record.obstacle
    changed = None if definition == record.definition else definition
    return replace(advance, obstacle=obstacle, definition=changed, saves=saves)


def plan(record: Record, *, now: int, up_since: int) -> Advance:
    """Decide all ticks up to `now`. Ticks before `up_since`, the start of the oldest worker, were missed."""
    position = record.position.rewind(now)
    try:
        return _plan(record, record.definition.rule(), position, now, up_since)
    except BadOption as error:
        return Advance(record.name, record.revision, now, position, now + _RETRY, rule_error=str(error))


def _plan(record: Record, rule: Cron | Every, position: Position, now: int, up_since: int) -> Advance:
    delay = record.definition.delay
    horizon = now - delay
    first = position.tick_after(rule, position.cursor)
    if first > horizon:
        return Advance(record.name, record.revision, now, position, first + delay)
    most = CATCH_UP[rule.catch_up]
    due, following = _latest_ticks(rule, position, first, horizon, most + 1)
    # After a long gap, such as a suspend or a jump of the clock, only the latest tick can be on time.
    on_time_from = max(up_since - delay, horizon - _GRACE, first if first >= horizon - _GRACE else due[-1])
    count = max(most, sum(tick >= on_time_from for tick in due))
    count = min(count, len(due) if rule.overlap else 1)
    left_out, chosen = due[: len(due) - count], due[len(due) - count :]
    missed = [time for time in left_out if time < on_time_from]
    dropped = [Tick(time, "missed") for time in missed[-1:]]
    dropped += [Tick(time, "skipped") for time in left_out[len(missed) :]]
    if missed:
        position = position.skip_to(missed[-1])
    if not rule.overlap and record.unfinished():
        dropped += [Tick(time, "skipped") for time in chosen]
        chosen = []
    ticks = tuple((time, time_after(rule, time) - time) for time in chosen)
    position = replace(position, cursor=due[-1])
    return Advance(record.name, record.revision, now, position, following + delay, tuple(dropped), ticks)


def _latest_ticks(
    rule: Cron | Every, position: Position, first: int, horizon: int, count: int
) -> tuple[list[int], int]:
    """Return at least the last `count` ticks from `first` to `horizon`, and the following tick.

    The search widens backwards, so its cost does not grow with the length of a downtime.
    """
    window = _GRACE
    while True:
        is_complete = first >= horizon - window
        tick = first if is_complete else position.tick_after(rule, horizon - window)
        ticks: deque[int] = deque(maxlen=CATCH_UP["all"] + 1)
        while tick <= horizon:
            ticks.append(tick)
            tick = position.tick_after(rule, tick)
        if is_complete or len(ticks) >= count:
            return list(ticks), tick
        window *= 4
