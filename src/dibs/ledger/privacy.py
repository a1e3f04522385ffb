"""Hides the data of private jobs. Their task, state and times are still shown. No I/O.

A broker leaves out the data of a job with the stored mark. The functions with `private` do the same for an unmarked
job of such a task. A progress note and a result that exists are only for the job's handle.
"""

from collections.abc import Collection

import msgspec
from msgspec.structs import asdict, replace

from dibs.ledger.job_info import JobInfo, Progress
from dibs.ledger.snapshot import Running, WorkerInfo
from dibs.ledger.statistics import Failure
lazy from dibs.ledger.error_report import ErrorGroup
lazy from dibs.model.error_groups import LetterGroup


class _GroupedJobInfo(JobInfo, frozen=True, kw_only=True):
    """A job whose hidden error has decided its group."""

    _group: str | None

    @property
    def error_group(self) -> str | None:
        return self._group


def for_handle(job: JobInfo, private: Collection[str]) -> JobInfo:
    """Return a job as its handle may see it."""
    is_stalled = job.reason == "dependency"
    if is_stalled and job.error:
        job = replace(job, error=_without_cause(job.error, private))
    if job.is_private or job.task not in private:
        return job
    concealed = replace(
        job,
        is_private=True,
        error=job.error if is_stalled else None,
        tags={},
        body=None,
        headers={},
        note=None,
        runs=[replace(run, error=run.error if is_stalled and run.outcome == "dead" else None) for run in job.runs],
        log=[],
        checkpoints={},
        steps=[],
        snooze_reason=job.snooze_reason and "",
    )
    if concealed.error_group == job.error_group:
        return concealed
    return _GroupedJobInfo(**asdict(concealed), _group=job.error_group)


def _without_cause(error: str, private: Collection[str]) -> str:
    """Cut the error of a stalled job after the reason of a private dead letter. See `Cause.error`."""
    job, words, detail = error.partition("), which is dead: ")
    return job + words + only_reason(detail) if any(job.endswith(f" ({task}") for task in private) else error


def only_reason(detail: str) -> str:
    """Return "failed" for "failed: KeyError: 'a'"."""
    return detail.partition(":")[0]


def for_operator(job: JobInfo) -> JobInfo:
    """Return a job from the ledger as a list, a page or a command may show it."""
    return replace(job, progress=_without_note(job.progress), result=None) if job.is_private else job


def _without_note(progress: Progress | None) -> Progress | None:
    return None if progress is None else replace(progress, note="")


def conceal_worker(worker: WorkerInfo, private: Collection[str] = ()) -> WorkerInfo:
    """Return a worker's report without the progress notes of private jobs."""
    ids = set(worker._private or ())  # noqa: SLF001 -- not part of the public interface

    def conceal(job: Running) -> Running:
        return replace(job, progress=_without_note(job.progress)) if job.id in ids or job.task in private else job

    executors = [replace(each, running=list(map(conceal, each.running))) for each in worker.executors]
    return replace(worker, executors=executors, _private=msgspec.UNSET, _tags=msgspec.UNSET)


def conceal_failure(failure: Failure, private: Collection[str]) -> Failure:
    """Return a failure without the error of a private job."""
    return replace(failure, error=None, is_private=True) if failure.task in private else failure


def conceal_errors(group: ErrorGroup, private: Collection[str]) -> ErrorGroup:
    """Return a group of a private task with only its reason and its numbers. Its id still selects its jobs."""
    if group.task not in private:
        return group
    return replace(group, exception=None, file=None, function=None, line=None, message=None)


def conceal_letters(group: LetterGroup, private: Collection[str]) -> LetterGroup:
    """Do as `conceal_errors` for a group of dead letters."""
    if group.kind.task not in private:
        return group
    return replace(group, kind=group.kind._replace(exception=None, file=None, function=None, line=None), error="")
