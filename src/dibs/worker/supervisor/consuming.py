"""Chooses a worker's queues from an executor's description of the app, and starts consuming them."""

import logging
import os
from contextlib import closing, suppress
from importlib import import_module

from dibs.brokers import connect
from dibs.brokers.contract import Broker, Consumer, Queue
from dibs.brokers.url import scheme_of
from dibs.errors import BadName, BadURL, BrokerError, UnknownQueue
from dibs.model.names import check_queue_name, family_of, is_family
from dibs.model.url import Address
from dibs.worker.frames import Ready
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.prefetch import most_held

log = logging.getLogger("dibs.worker")


def import_broker(url: str | None) -> None:
    """Import a broker that is named outside the app, while the executors import the app. This opens nothing."""
    # `consume` meets a bad URL or a broken driver again, unless the app names another broker.
    with suppress(Exception):
        if url := url or os.environ.get("DIBS_URL"):
            for name in scheme_of(url).worker_modules:
                import_module(name)


def consume(address: Address, ready: Ready, options: WorkerOptions) -> tuple[Broker, Consumer, tuple[str, ...]]:
    """Connect to the app's broker and start consuming. Return the broker, the consumer and the queues.

    Raises:
        UnknownQueue: `-q` names an undeclared queue that holds none of the app's jobs, `--exclude-queue` names an
            undeclared one, or no queue is left.
        BadURL: the broker cannot be shared with other processes.
        BrokerError: the broker cannot be used.
    """
    declared = {queue.name: queue for queue in ready.queues}
    names = sorted(name for name in declared if not is_family(name))
    chosen = tuple(dict.fromkeys(name if name in names else name.strip() for name in options.queues))
    of_families = _find_in_families([name for name in chosen if name not in names], declared)
    undeclared = set(chosen).difference(names, (queue.name for queue in of_families))
    if unknown := sorted(undeclared - _find_stranded(address, ready, undeclared)):
        raise UnknownQueue(
            f"The app has no queue {unknown[0]!r}; it has: {', '.join(sorted(declared)) or 'none'}. "
            f"Declare it in the app with app.queue({unknown[0]!r})."
        )
    if declared and not (names or chosen):
        raise UnknownQueue(
            f"{options.app} has only families of queues. Name the members to consume, as in -q {min(declared)[:-1]}1."
        )
    if not declared:
        raise UnknownQueue(
            f"{options.app} has no task, no consumer and no queue: there is nothing to work on. Import the modules "
            "that define its tasks at the end of that module, and check that they use this app."
        )
    queues = chosen or _exclude(names, options.excluded_queues, declared)
    broker = connect(address, namespace=ready.namespace, may_declare=ready.may_declare, may_migrate=True)
    if not broker.capabilities.is_shared:
        raise BadURL(
            f"{broker.location} can't be reached from other processes, so a worker would wait forever. "
            "Use app.drain() in the process itself, or a broker that is shared, such as sqlite:///dibs.db."
        )
    broker.declare([*ready.queues, *of_families])
    for name in sorted(undeclared):
        log.warning("the app no longer declares this queue; running the jobs that are left in it queue=%s", name)
    consumer = ready.gating.consume(
        broker, queues, limit=max(options.slots, most_held(ready.url)) * options.executors
    )
    if options.queue_order == "strict" and len(queues) > 1:
        consumer.use_strict_order()
    return broker, consumer, queues


def _exclude(names: list[str], excluded: tuple[str, ...], declared: dict[str, Queue]) -> tuple[str, ...]:
    """Return `names` without the excluded queues. A typo is refused, because it would exclude nothing."""
    if unknown := [name for name in excluded if name not in names]:
        name = unknown[0]
        cause = "The app declares no queue of that name."
        if is_family(name) or "," in name:
            cause = "Name each queue with its own --exclude-queue."
        if name in declared or family_of(name, declared):
            cause = "A queue that only a family declares needs no exclusion, because only -q selects it."
        raise UnknownQueue(f"--exclude-queue {name!r}: {cause} You can exclude: {', '.join(names)}.")
    if not (rest := tuple(name for name in names if name not in excluded)):
        raise UnknownQueue(f"--exclude-queue leaves no queue to consume. The app has only: {', '.join(names)}.")
    return rest


def _find_in_families(names: list[str], declared: dict[str, Queue]) -> list[Queue]:
    """Return the queues among `names` that belong to a family, each with the family's type."""
    if patterns := [name for name in names if is_family(name)]:
        raise UnknownQueue(
            f"-q {patterns[0]!r}: a worker cannot consume a whole family of queues. Name each member with its own "
            f"-q, as in -q {patterns[0][:-1]}1 -q {patterns[0][:-1]}2."
        )
    try:
        return [
            Queue(name=check_queue_name(name), type=declared[family].type)
            for name in names
            if (family := family_of(name, declared))
        ]
    except BadName as error:
        raise UnknownQueue(str(error)) from None


def _find_stranded(address: Address, ready: Ready, names: set[str]) -> set[str]:
    """Return the undeclared queues in `names` in which jobs of the app's tasks wait, as after a task has moved."""
    if names:
        broker = connect(
            address,
            namespace=ready.namespace,
            handover_timeout=5,
            may_declare=False,
            may_create=False,
            may_migrate=True,
        )
        with closing(broker), suppress(BrokerError):  # the name is then refused as unknown
            if any(queue.name in names for queue in broker.queues(names)):  # a typo must not wait for the ledger
                return {queue for queue, task in broker.ledger.backlog().counts if task in ready.tasks} & names
    return set()
