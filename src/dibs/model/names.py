"""Checks that every broker accepts a queue name, a task name or a job id."""

from collections.abc import Iterable
from uuid import UUID

from dibs.errors import BadName
from dibs.text.notices import warn

#: What a program's main module is called: in itself, and in a child that `multiprocessing` spawned.
MAIN = ("__main__", "__mp_main__")
#: Longest queue name in UTF-8 bytes: it is the last word of an AMQP routing key of 255 bytes, behind the
#: words of the delay levels.
QUEUE_NAME_BYTES = 180
#: The same with the namespace and its dot: the 29 delay levels take two bytes each.
_FULL_NAME_BYTES = 197
#: Longest task name in UTF-8 bytes: an AMQP short string is 255 bytes long.
TASK_NAME_BYTES = 200
#: Longest job id in UTF-8 bytes.
ID_BYTES = 200
#: The dead letters of queue `mail` are in `mail.dead`, so this suffix is reserved.
DEAD_SUFFIX = ".dead"
#: About the most queues whose existence a producer remembers. A family can have any number of queues.
REMEMBERED_QUEUES = 4096
#: The threads in which the blocking calls of coroutines run.
CALL_THREAD = "dibs-call"


def check_queue_name(name: str) -> str:
    """Return `name` if every broker can carry it.

    Raises:
        BadName: empty, over 180 bytes, with control characters, `*` or `#` (wildcards in AMQP routing keys),
            with an empty word (`a..b`), or reserved (`dibs`, `dibs.…`, `….dead`).
    """
    check_name(name, "queue", QUEUE_NAME_BYTES)
    if any(sign in name for sign in "*#"):
        raise BadName(f"Queue name {name!r} contains '*' or '#', which AMQP reads as wildcards. Remove them.")
    if "" in name.split("."):
        raise BadName(f"Queue name {name!r} begins or ends with a dot or has two in a row. Remove the extra dots.")
    if name == "dibs" or name.startswith("dibs.") or name.endswith(DEAD_SUFFIX):
        raise BadName(
            f"Queue name {name!r} is reserved: 'dibs', names that begin with 'dibs.' and names that end with "
            f"'{DEAD_SUFFIX}' belong to dibs. Choose another name."
        )
    return name


def is_family(name: str) -> bool:
    """Tell whether a declared name, such as `export-*`, stands for all queues that begin with its prefix."""
    return name.endswith("*")


def check_family(name: str) -> str:
    """Return the name of a family, or raise `BadName` if it is malformed or no queue can belong to it."""
    if name == "*" or "*" in name[:-1]:
        raise BadName(f"Queue family {name!r}: wildcards are limited to one '*' after a prefix, as in 'export-*'.")
    try:
        check_queue_name(name[:-1] + "1")
    except BadName as error:
        raise BadName(f"Queue family {name[:40]!r} cannot have members. {error}") from None
    return name


def family_of(queue: str, declared: Iterable[str]) -> str | None:
    """Return the family with the longest prefix among these names to which `queue` belongs."""
    families = (name for name in declared if is_family(name) and len(queue) >= len(name))
    return max((name for name in families if queue.startswith(name[:-1])), key=len, default=None)


def warn_if_too_long(namespace: str, queue: str) -> None:
    """Warn if RabbitMQ would refuse this queue in this namespace."""
    if (size := len(f"{namespace}.{queue}".encode())) > _FULL_NAME_BYTES:
        warn(f"Queue {queue!r} has {size} bytes with its namespace. RabbitMQ accepts at most {_FULL_NAME_BYTES}.")


def check_task_name(name: str) -> str:
    """Return `name` if every broker can carry it.

    Raises:
        BadName: empty, over 200 bytes or with control characters.
    """
    return check_name(name, "task", TASK_NAME_BYTES)


def check_id(job_id: str | UUID) -> str:
    """Return `job_id` as text, if every broker can carry it.

    Raises:
        BadName: empty, over 200 bytes or with control characters.
    """
    return check_name(str(job_id) if isinstance(job_id, UUID) else job_id, "job id", ID_BYTES)


def check_name(name: str, what: str, limit: int) -> str:
    """Return `name` if it is printable and has at most `limit` bytes, or raise `BadName`."""
    if not isinstance(name, str):
        raise BadName(f"A {what} name must be a str, not {type(name).__name__}: {name!r}.")
    size = len(name.encode("utf-8", "surrogatepass"))
    if not name or size > limit:
        raise BadName(f"The {what} name {name[:40]!r} has {size} bytes; it must have 1 to {limit}.")
    if not name.isprintable():
        raise BadName(f"The {what} name {name!r} contains a control or other unprintable character. Remove it.")
    return name
