"""`on_lost="stop"`, by which a job does not run beside a run that its worker has lost. No I/O.

A worker counts its jobs as lost when its lease ends, and then stops these runs. Others cannot tell that worker from a
dead one. So a broker gives such a job and its keys to nobody for a whole lease and `STOP_TIME`. Brokers and
supervisors know the option from the job's header.
"""

from msgspec.structs import replace

from dibs.model.headers import ON_LOST
from dibs.model.message import Message, without_headers

#: Seconds from the end of a lease until its runs must have ended. An executor that ignores the interrupt is killed
#: after 5.
STOP_TIME = 7.0


def stops_when_lost(message: Message) -> bool:
    """Tell whether the job's run is stopped if it is lost."""
    return ON_LOST in message.headers


def with_on_lost(message: Message, on_lost: str) -> Message:
    """Return a job whose header follows this value of the option."""
    if on_lost == "stop":
        return replace(message, headers={**message.headers, ON_LOST: on_lost})
    return without_headers(message, ON_LOST)
