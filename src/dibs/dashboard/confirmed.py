"""Carries the jobs that a question has counted to its answer, in a field of the form.

The two may reach different processes, and the filter may select other jobs by then. Too many jobs do not fit. Their
answer has only the question's time and count, and must find them again.
"""

import base64
import zlib
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from dibs.dashboard.forms import Form
from dibs.dashboard.page import BadQuery
from dibs.ledger.job_info import JobSelection, Matches
from dibs.ledger.ledger import Ledger
from dibs.operations.batches import in_batches, read_stalled

#: The most jobs that a form carries.
MOST_CARRIED = 50_000
#: The field stays below the 1 MiB that proxies accept by default. It may unpack to `_JSON_BYTES`.
_FIELD_BYTES, _JSON_BYTES = 900_000, 16 * 1024 * 1024


class _Counted(NamedTuple):
    """The `Matches` of a question, as its form carries them."""

    ids: list[str]
    #: Each job's time, which tells it from a later job with its id.
    enqueued: list[int | None]
    gap: str


def write_fields(asked: int, count: int, found: object | None) -> Mapping[str, int | str]:
    """Return the fields for `Confirmation.about`. `found` names the `count` jobs, if they were read."""
    packed = ""
    if found is not None and count <= MOST_CARRIED and len(data := msgspec.json.encode(found)) <= _JSON_BYTES:
        packed = base64.urlsafe_b64encode(zlib.compress(data)).decode()
    return {"asked": asked, "count": count, "found": packed if len(packed) <= _FIELD_BYTES else ""}


def read_found[T](form: Form, kind: type[T]) -> T | None:
    """Return `found` from a question's answer. None if the form is no answer, or does not carry it."""
    if "sure" not in form.fields or not (packed := form.optional("found")):
        return None
    try:
        data = zlib.decompressobj().decompress(base64.urlsafe_b64decode(packed), _JSON_BYTES)
        return msgspec.json.decode(data, type=kind)
    except ValueError, zlib.error, msgspec.DecodeError:
        raise BadQuery("The form field 'found' is damaged. Nothing was changed. Reload the list.") from None


def write_jobs(asked: int, found: Matches) -> Mapping[str, int | str]:
    """Do as `write_fields` for unfinished jobs."""
    counted = _Counted([job.id for job in found.jobs], [job.enqueued for job in found.jobs], found.gap)
    return write_fields(asked, len(found.jobs), counted)


def read_jobs(form: Form, ledger: Ledger) -> Matches | None:
    """Do as `read_found` for `write_jobs`. The jobs that have ended are left out, but not the stalled ones."""
    if (counted := read_found(form, _Counted)) is None:
        return None
    times = dict(zip(counted.ids, counted.enqueued, strict=False))
    jobs = ledger.unfinished(JobSelection(ids=frozenset(times))).jobs
    for ended in in_batches(sorted(times.keys() - {job.id for job in jobs})):
        jobs += read_stalled(ledger, JobSelection(ids=frozenset(ended)))
    return Matches([job for job in jobs if job.enqueued == times[job.id]], counted.gap)


def refuse_more(what: str) -> BadQuery:
    """Return the error for an answer that has found more than its question."""
    return BadQuery(
        f"Nothing was done: more {what} match now than you confirmed. Reload the list. If workers keep changing it, "
        f"pause the task first, or select at most {MOST_CARRIED:,}."
    )
