"""Counts the other jobs of their flows that an action on some jobs would change, and describes what it reaches.

Count before the action. The number is None if the broker cannot tell, which never prevents the action.
"""

from collections.abc import Callable, Collection, Iterable

from dibs.errors import BrokerError, UsageError
lazy from dibs.brokers.contract import Broker, PurgeState
lazy from dibs.brokers.flows.contract import Change


def of_jobs(broker: Broker, change: Change, ids: Collection[str]) -> int | None:
    """Count for a cancel of these jobs, or for a drop or a replay of these dead letters."""
    return _ask(lambda: broker.flows.reach(change, ids)) if ids else 0


def of_search(broker: Broker, change: Change, find_ids: Callable[[], Collection[str]]) -> int | None:
    """Count as `of_jobs` does. The search reads dead letters, so it is skipped if no job waits for another."""

    def count() -> int | None:
        flows = broker.flows.summary()
        if not flows.has_reader:
            return None
        return of_jobs(broker, change, find_ids()) if flows.pending_jobs or flows.stalled_jobs or flows.unread else 0

    return _ask(count)


def of_purge(broker: Broker, queue: str, states: Collection[PurgeState]) -> int | None:
    """Count for a purge of a queue's jobs in these states."""
    return _ask(lambda: broker.flows.reach_of_purge(queue, states))


def purgeable_states(broker: Broker) -> list[PurgeState]:
    """Return the states that the broker can purge."""
    return ["delayed", "ready"] if broker.capabilities.counts_held else ["ready"]


def as_clause(action: str, others: int | None) -> str:
    """Return words such as "cancels 3 other jobs", or "" if there are none."""
    verb = "revive" if action == "replay" else "cancel"
    if others is None:
        return f"may {verb} other jobs"
    return f"{verb}s {others:,} other {'job' if others == 1 else 'jobs'}" if others else ""


def as_sentence(action: str, others: int | None) -> str:
    """Return the sentence for a question or an answer, or "" if no other job changes."""
    if others is None:
        return f"This {as_clause(action, others)} in flows; they could not be counted."
    return f"This also {as_clause(action, others)} in {'a flow' if others == 1 else 'flows'}." if others else ""


def describe_namespaces(queues: Iterable[str]) -> str:
    """Return a warning that names the namespaces of these stored queue names, or "" if none has a dot.

    A command without an app reaches every app that shares an SQLite file.
    """
    names = sorted({queue.partition(".")[0] for queue in queues if "." in queue})
    if not names:
        return ""
    return (
        f"No app is named, so this includes jobs of the namespace{'s' * (len(names) > 1)} {', '.join(names)}. "
        "To reach only one app's jobs, pass --app."
    )


def _ask(count: Callable[[], int | None]) -> int | None:
    try:
        return count()
    except BrokerError, UsageError:  # on RabbitMQ: no worker runs, or gevent has no thread for the query
        return None
