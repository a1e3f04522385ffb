"""What happens when a unique call meets a job of its key. The rules are the same on every broker."""

from msgspec.structs import replace

from dibs.model.checkpoints import (
    SNOOZED_AFTER,
    Saved,
    discard_steps,
    is_in_backoff,
    may_have_steps,
    read_progress,
    read_saved,
    start_over,
)
from dibs.model.headers import (
    CHECKPOINT,
    JOURNAL,
    NO_DEBOUNCE,
    SCHEDULE,
    SNOOZE_REASON,
    SNOOZES,
    STARTED,
    STEPS,
    TICK,
    TICK_DISTANCE,
)
from dibs.model.keys import KEYS, LONGEST, Keys, read_keys, with_keys
from dibs.model.message import Message, now_ms, without_headers
lazy from dibs.model.covering import is_kept_above

#: The headers that stay with a job when it takes the content of a call.
_OF_JOB = (SCHEDULE, TICK, TICK_DISTANCE, JOURNAL, STEPS)


def start_debounce(call: Message) -> Message:
    """Return a call that is enqueued now, due when its debounce ends. A delayed call counts as made at its time.

    A member of a flow does not wait, because no call is merged into it. A call with `debounce=0` counts as
    having used up `max_wait`, so no later call postpones its job.
    """
    if not is_debounced(call) or (keys := read_keys(call.headers)) is None or keys.is_member:
        return call
    now = now_ms()
    keys, called = replace(keys, called=now), max(call.due or 0, now)
    if NO_DEBOUNCE in call.headers:
        return with_keys(call, replace(keys, first_call=max(1, called - keys.max_wait)))
    return with_keys(replace(call, due=min(called + keys.debounce, now + LONGEST)), replace(keys, first_call=called))


def is_debounced(call: Message) -> bool:
    """Tell whether merging this call replaces the job's body and headers, and with them its tags and keys."""
    header = call.headers.get(KEYS)
    return isinstance(header, dict) and bool(header.get("debounce"))


def bring_forward(waiting: Message, call: Message) -> Message:
    """Merge a call into a waiting job: the earlier time, the higher priority and the later expiry win.

    A debounced call instead postpones the job, up to `max_wait` after its first call, and gives it its own arguments
    and headers. The job's limit key and `fair` value can change with them.

    A retry keeps its time. Otherwise frequent calls would use up its attempts within one short outage. A snooze
    is not a retry, also if the job has failed before it.

    A job with checkpoints or steps starts over, because the call may be about an item that it has passed.
    """
    keeps_time = is_in_backoff(waiting)  # first, because a debounced call replaces the headers
    due = None if waiting.due is None or call.due is None else min(waiting.due, call.due)
    if is_debounced(call) and (keys := read_keys(call.headers)) and (before := read_keys(waiting.headers)):
        first = min(filter(None, (before.first_call, keys.first_call)), default=0)
        due = call.due and min(call.due, first + keys.max_wait) if first else call.due
        waiting = _take_over(
            waiting, call, replace(keys, first_call=first, follows=before.follows, queues=before.queues)
        )
    elif restarts(waiting, call):
        waiting = restart(waiting)
    return replace(
        waiting,
        due=waiting.due if keeps_time else due,
        priority=max(waiting.priority, call.priority),
        expires=None if waiting.expires is None or call.expires is None else max(waiting.expires, call.expires),
    )


def restarts(waiting: Message, call: Message) -> bool:
    """Tell whether a call resets a job's checkpoints or steps. With "skip", it wants no new run."""
    has_progress = CHECKPOINT in waiting.headers or may_have_steps(waiting)
    return has_progress and not (read_keys(call.headers) or Keys()).skips


def restart(waiting: Message) -> Message:
    """Return a job without its checkpoints and its steps."""
    if CHECKPOINT in waiting.headers:
        return start_over(waiting)
    return discard_steps(waiting) if may_have_steps(waiting) else waiting


def count_older_call(waiting: Message, call: Message) -> Message:
    """Merge a debounced call that arrives after a newer one. It changes the job only if it has `debounce=0`."""
    own, keys = read_keys(waiting.headers), read_keys(call.headers)
    if NO_DEBOUNCE not in call.headers or own is None or keys is None:
        return waiting
    return bring_forward(waiting, with_keys(waiting, replace(own, first_call=keys.first_call)))


def shares_content(keys: Keys) -> bool:
    """Tell whether a job takes part in the rule that keeps a key from running with older arguments than before.

    Before a job of a debounced key starts, all waiting jobs of the key get the newest content among them. A call is
    newer than any job, and a job that comes back from a run is no newer than one that waited meanwhile.

    A member keeps its own arguments. A replay has an unknown age, so it neither gives nor takes. See also
    `is_debounced_late`.
    """
    return bool(keys.debounce) and not (keys.is_member or keys.is_replay)


def is_debounced_late(keys: Keys) -> bool:
    """Tell whether a job's producer did not debounce it, and so may need each of its calls to run.

    Such a job is not merged and gives no content. It takes only that of a call that was enqueued after it.
    That ends with `count_as_call`.
    """
    return bool(keys.debounce) and keys.is_late and not keys.first_call


def count_as_call(stored: Message, revised: Message) -> Message:
    """Return a job that has got a debounced key as if its producer had debounced it. Its time stays."""
    before, keys = read_keys(stored.headers) or Keys(), read_keys(revised.headers) or Keys()
    is_new = keys.unique != before.unique or is_debounced_late(keys)
    if not (is_new and shares_content(keys)) or stored.attempt > 1 or stored.crashes:
        return revised
    enqueued = stored.enqueued or 1
    postponed = (stored.due or 0) - before.debounce if before.first_call else 0  # jobs of 0.3.0 lack `called`
    first_call = keys.first_call or max(enqueued, stored.due or 0)
    return with_keys(revised, replace(keys, first_call=first_call, called=keys.called or max(enqueued, postponed)))


def refresh(waiting: Message, newest: Message) -> Message:
    """Return a job with the content of a newer one of its key. It keeps its id, attempt, times and snoozes.

    It starts over with the other's epoch, unless it already has that. Otherwise two jobs that snooze in turns would
    reset each other for ever. Likewise its steps stay if it has that content. A start mark stays with its job.
    """
    own, keys = read_keys(waiting.headers) or Keys(), read_keys(newest.headers) or Keys()
    keys = replace(keys, first_call=own.first_call, is_late=own.is_late, follows=own.follows, queues=own.queues)
    of_runs = SNOOZES, SNOOZE_REASON, SNOOZED_AFTER, STARTED
    taken = without_headers(_take_over(waiting, newest, keys), *of_runs)
    kept = {name: waiting.headers[name] for name in of_runs if name in waiting.headers}
    if CHECKPOINT in taken.headers:
        saved, epoch = read_saved(waiting.headers), read_saved(newest.headers).epoch or newest.id
        kept[CHECKPOINT] = (saved if (saved.epoch or waiting.id) == epoch else Saved(epoch=epoch)).encode()
    elif (own.called, waiting.body) == (keys.called, newest.body):
        taken = without_headers(taken, STEPS)
        kept |= {STEPS: waiting.headers[STEPS]} if STEPS in waiting.headers else {}
    return replace(taken, headers=taken.headers | kept)


def mark_replay(dead: Message) -> Message:
    """Return a job that is replayed. It keeps its checkpoints, but not its snoozes. See also `shares_content`."""
    dead = without_headers(dead, SNOOZES, SNOOZE_REASON, SNOOZED_AFTER)
    keys = read_keys(dead.headers) if is_debounced(dead) else None
    return dead if keys is None else with_keys(dead, replace(keys, is_replay=True))


def _take_over(waiting: Message, call: Message, keys: Keys) -> Message:
    """Return the job with the call's content. It remains the job of its own tick, and keeps its journal."""
    headers = {name: value for name, value in call.headers.items() if name not in _OF_JOB}
    headers |= {name: waiting.headers[name] for name in _OF_JOB if name in waiting.headers}
    taken = with_keys(replace(waiting, body=call.body, headers=headers), keys)
    return start_over(taken) if CHECKPOINT in waiting.headers else restart(taken)


def mark_follow_up(call: Message, running: Message) -> Message:
    """Keep a call that a running job makes with its own or an ancestor's key from being merged into that job."""
    if KEYS not in call.headers or (keys := read_keys(call.headers)) is None or not keys.unique:
        return call
    own = read_keys(running.headers)
    is_own = (own is not None and own.unique == keys.unique) or is_kept_above(keys.unique, running.headers)
    return with_keys(call, replace(keys, skips=False, follows=running.id)) if is_own else call


def must_continue(job: Message) -> bool:
    """Tell whether a job is half done and keeps its progress in a merge. Its duplicate is then merged into it.

    A deployment must not merge such a job into another one. If a job's worker has died, the broker may have its saved
    values outside the message.
    """
    keys = read_keys(job.headers)
    if keys is None or not keys.skips or keys.debounce or (saved := read_progress(job.headers)) is None:
        return False
    return bool(job.returns) or not saved.is_empty()
