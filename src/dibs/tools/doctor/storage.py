"""The finding about a database that answers, but refuses jobs."""

from collections.abc import Iterator

from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the finding."""
    if snapshot.refusal is not None:
        yield Finding(
            name="cannot-store",
            severity="problem",
            what="A trial job could not be stored.",
            why=snapshot.refusal,
            mend="remove that cause; producers and workers need no restart",
        )
