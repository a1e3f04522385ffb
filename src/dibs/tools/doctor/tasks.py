"""Findings about the annotations of the app's tasks."""

from __future__ import annotations

from collections.abc import Iterator

from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot


def check(scene: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    for problem in scene.bad_annotations:
        yield Finding(name="bad-annotation", severity="warning", what=problem.what, why=problem.why, mend=problem.fix)
