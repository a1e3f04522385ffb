"""What is wrong with the record of jobs, and what could not be looked at."""

from __future__ import annotations

from collections.abc import Iterator

from dibs.doctor.finding import Finding, delete_queue
from dibs.doctor.scene import Scene
from dibs.model.facts import Difference, ServerFacts

#: What in a URL limits the ledger, by the argument that it becomes.
_OPTIONS = {"x-max-age": "ledger_age", "x-max-length-bytes": "ledger_bytes"}


def check(scene: Scene) -> Iterator[Finding]:
    """Yield what is wrong."""
    server = scene.facts.rabbitmq
    if server is not None and not server.is_fresh:
        for name in server.missing_streams:
            yield Finding(
                name="no-ledger",
                severity="warning",
                what=f"There is no stream {name}.",
                why="What became of jobs, or what is paused and cancelled, is recorded nowhere.",
                mend="restart workers and producers, which make it with their next job; where they may not, see "
                "docs/guides/rabbitmq.md, Rights, or add ledger=off to the URL",
            )
        for difference in server.other_streams:
            yield _other(difference, server)
    if scene.unread is not None:
        read, total = scene.unread
        yield Finding(
            name="ledger-unread",
            severity="note",
            what=f"{read:,} of {total:,} records of the ledger were read; the rest takes longer than a look may.",
            why="So nothing was said of jobs: tasks that nobody knows, dead letters, clocks.",
            mend=scene.command("jobs") + "  # reads all of it",
        )
    if scene.backlog.is_cut:
        yield Finding(
            name="ledger-unread",
            severity="note",
            what=f"{sum(scene.backlog.counts.values()):,} jobs that wait were counted by their tasks; the rest takes "
            "longer than a look may.",
            why="So tasks that no worker knows may be missing here.",
            mend="examine again when the workers have caught up",
        )
    for trouble in scene.troubles:
        yield Finding(
            name="unreadable",
            severity="warning",
            what=trouble,
            why="So a part of the examination was left out.",
            mend="fix this error, or use another login",
        )


def _other(difference: Difference, server: ServerFacts) -> Finding:
    is_control = difference.name == f"{server.prefix}dibs.control"
    anew = f"{delete_queue(server, difference.name)}  # then restart workers and producers, which make it anew"
    if difference.argument == "x-queue-type":
        return Finding(
            name="other-stream",
            severity="problem",
            what=f"{difference.name!r} is a queue of type {difference.found}, where dibs needs a stream.",
            why="Nobody heeds pause and cancel." if is_control else "What becomes of jobs is not recorded.",
            mend=anew,
        )
    option = _OPTIONS.get(difference.argument)
    others = "" if is_control or option is None else f" Or set {option} to its value in every URL."
    return Finding(
        name="other-stream",
        severity="warning",
        what=f"Stream {difference.name!r} has {difference.argument}={difference.found!r}, where this dibs would give "
        f"it {difference.wanted!r}.",
        why="It is used as it is. "
        + (
            "What is paused may go on by itself, once the server forgets it."
            if is_control
            else "Results and the history of jobs are kept for another time than was asked for, or fill the disk."
        ),
        mend=f"{anew}: what was recorded is gone then.{others}",
    )
