"""The times of a job without its other fields, so that those of a whole flow can be read."""

import msgspec

from dibs.ledger.job_info import Status


class Timing(msgspec.Struct, gc=False):
    """Times are ms since 1970. See `JobInfo`."""

    status: Status
    enqueued: int | None
    #: The start and the end of each run. An unfinished run ends at the time of the read.
    runs: tuple[tuple[int, int], ...]
