"""Builds the rows of each pane for a given width."""

from collections.abc import Iterable, Sequence

import msgspec

from dibs.brokers.contract import QueueInfo
from dibs.ledger.slots import busy, running
from dibs.ledger.snapshot import Running, WorkerInfo, total_memory
from dibs.operations.flows.place import shown_status
from dibs.operations.tag_search import format_tags
from dibs.tools.top import wording
from dibs.tools.top.cells import Span, StyledLine, cut, fit, left, one_line, right, width_of
from dibs.tools.top.snapshot import FailedJob, FoundJob, Rates
from dibs.tools.top.view import Operation, Pane, View

#: The width of a progress bar.
_BAR = 10
#: From this width on, a pane has room for more detail.
_WIDE = 100
#: The width of the numbers after a queue's name, and after a worker's name.
_QUEUE_NUMBERS, _WORKER_NUMBERS = 57, 39
#: The column "forecast" is shown if it can have this width.
_FORECAST = 16
#: The minimum width of the column "slots".
_SLOTS = 7
#: The minimum width of a table. It grows only as far as its names need, so that numbers stay near their name.
_NARROWEST = 78


class Row(msgspec.Struct, frozen=True):
    """One row of a pane."""

    #: Stable across snapshots, and unique in its pane.
    key: str
    line: StyledLine
    #: Shown in the line below the panes while the row is selected.
    detail: str
    #: The operation that the user can run on the row.
    operation: Operation | None = None


class PaneContent(msgspec.Struct, frozen=True):
    """A pane's header and rows."""

    name: str
    #: The width of the name, and the column headings that follow it.
    room: int
    heads: str
    rows: list[Row]
    #: The number of queues, workers, jobs or failures in the pane.
    count: int
    #: Shown if there are no rows.
    empty: str


def body(pane: Pane, view: View, width: int) -> PaneContent:
    """Return a pane's content."""
    match pane:
        case "queues":
            return _queues(view, width)
        case "workers":
            return _workers(view, width)
        case "failures":
            return _search_results(view, width) if view.state.tags else _failures(view, width)


def rows(pane: Pane, view: View) -> list[Row]:
    """Return a pane's rows, for callers that do not care about their width."""
    return body(pane, view, _WIDE).rows


def _none(what: str, *, is_known: bool) -> str:
    """Return the text of an empty pane. It must not claim that there are none if the query failed."""
    return f"no {what}" if is_known else f"{what} are unavailable"


def _breadth(view: View, width: int) -> int:
    """Return the common width of the tables of queues and workers."""
    if view.snapshot is None:
        return width
    queues = [width_of(one_line(info.name)) + 7 * info.is_paused for info in view.snapshot.queues]
    workers = [width_of(f"{one_line(worker.worker)}  {_names(worker)}") + 9 for worker in view.snapshot.workers]
    needed = max(queues, default=0) + _QUEUE_NUMBERS, max(workers, default=0) + _WORKER_NUMBERS
    return min(width, max(_NARROWEST, *needed))


def _column(names: Iterable[str], usual: int, width: int) -> int:
    """Return the width of a column of names. Long names may widen it by the room that a wide screen has to spare."""
    return max(usual, min(max(map(width_of, names), default=0), width - _WIDE))


def _names(worker: WorkerInfo) -> str:
    return one_line(", ".join(worker.queues))


def _queues(view: View, width: int) -> PaneContent:
    found = view.snapshot.queues if view.snapshot else ()
    workers = view.snapshot.workers if view.snapshot else ()
    room = max(_breadth(view, width) - _QUEUE_NUMBERS, 8)
    heads = "".join(right(name, 8) for name in ("ready", "running", "delayed")) + right("dead", 6)
    heads += right("done", 8) + right("change", 9) + right("consumers", 10)
    forecasts = {name: each.text for name, each in view.snapshot.forecasts.items()} if view.snapshot else {}
    spare = width - room - _QUEUE_NUMBERS - 2
    spare = spare if spare >= _FORECAST and any(forecasts.values()) else 0
    heads += "  forecast" * bool(spare)
    made = [_queue(info, workers, view.rates, room, forecasts.get(info.name, ""), spare) for info in found]
    return PaneContent("QUEUES", room, heads, made, len(found), "no queues")


def _queue(info: QueueInfo, workers: Sequence[WorkerInfo], rates: Rates, room: int, forecast: str, spare: int) -> Row:
    """Return a queue's row. `spare` is the width for its forecast, which the line of details also has."""
    name = one_line(info.name)
    done = rates.queues.get(info.name)
    shown = left(name, room - 7) + " paused" if info.is_paused else left(name, room)
    line = (
        (shown, "warn" if info.is_paused else ""),
        (right(wording.number(info.ready), 8), ""),
        (right(wording.number(info.running), 8), "good" if info.running else "dim"),
        (right(wording.number(info.delayed), 8), "" if info.delayed else "dim"),
        (right(wording.number(info.dead, 5), 6), "bad" if info.dead else "dim"),
        (right(wording.per_second(done), 8), "" if done else "dim"),
        (right(wording.change(rates.changes.get(info.name)), 9), "dim"),
        (right(wording.number(info.consumers), 10), "bad" if info.ready and not info.consumers else ""),
        *[(f"  {cut(forecast, spare)}", "")] * bool(spare and forecast),
    )
    operation = Operation("resume" if info.is_paused else "pause", info.name, name=name)
    outlook = f" · {forecast}" if forecast and info.consumers and not info.is_paused else ""
    return Row(info.name, line, f"queue {name}{outlook}{_why(info, workers)}", operation)


def _why(info: QueueInfo, workers: Sequence[WorkerInfo]) -> str:
    """Return why jobs wait in a queue, if that is known."""
    if info.is_paused:
        return " · paused: no job starts until it is resumed"
    if not info.ready:
        return ""
    if not info.consumers:
        return " · jobs are waiting, but it has no consumer"
    serving = [worker for worker in workers if info.name in worker.queues]
    is_full = bool(serving) and all(busy(worker) == worker.slots for worker in serving)
    return " · jobs wait for a slot: all of its workers are busy" * is_full


def _workers(view: View, width: int) -> PaneContent:
    found = view.snapshot.workers if view.snapshot else ()
    slots = max([_SLOTS, *(len(f" {worker.slots}/{worker.slots}") for worker in found)])
    room = max(_breadth(view, width) - _WORKER_NUMBERS - (slots - _SLOTS), 20)
    heads = right("slots", slots) + right("done", 8) + right("failed", 9)
    heads += right("memory", 9) + right("up", 6)
    made: list[Row] = []
    for worker in found:
        made.append(_worker(worker, view, room, slots))
        begun = sorted(running(worker), key=lambda job: job.since)
        made += [_running(job, worker, view.now, width) for job in begun]
    return PaneContent(
        "WORKERS",
        room,
        heads,
        made,
        len(found),
        _none("workers", is_known=view.snapshot is None or (view.snapshot.has_ledger and view.snapshot.has_workers)),
    )


def _worker(worker: WorkerInfo, view: View, room: int, slots: int) -> Row:
    throughput = view.rates.workers.get(worker.worker)
    taken = busy(worker)
    name, queues = one_line(worker.worker), _names(worker)
    failed = throughput.failed if throughput else None
    line = (
        *_filled(((name, "title"), (" stopping" * worker.is_ending, "warn"), (f"  {queues}", "dim")), room),
        (right(f"{taken}/{worker.slots}", slots), "good" if taken else "dim"),
        (right(wording.per_second(throughput.done if throughput else None), 8), ""),
        (right(wording.per_second(failed), 9), "bad" if failed else "dim"),
        (right(wording.megabytes(total_memory(worker)), 9), ""),
        (right(wording.age(view.now - worker.started), 6), "dim"),
    )
    counts = ", ".join(f"{wording.number(count)} {one_line(kind)}" for kind, count in worker.ended.items() if count)
    says = [f"worker {name}", f"dibs {one_line(worker.version)}", f"queues {queues}"]
    says += [counts] * bool(counts) + ["takes no new jobs"] * worker.is_ending
    return Row(f"worker {worker.worker}", line, " · ".join(says))


def _filled(spans: Iterable[Span], room: int) -> StyledLine:
    """Return a line of exactly `room` columns."""
    line = fit(spans, room)
    return (*line, (" " * (room - sum(width_of(text) for text, _ in line)), ""))


def _running(job: Running, worker: WorkerInfo, now: int, width: int) -> Row:
    task = one_line(job.task or "plain message")
    where = one_line(job.queue)
    attempt = f"attempt {job.attempt}" if job.attempt > 1 else ""
    names = _column([task], 26 if width < _WIDE else 40, width)
    line = [
        ("  " + right(wording.span(now - job.since), 7) + "  ", "good"),
        (left(task, names) + " ", ""),
        (left(where, _column([where], 12, width)) + " ", "dim"),
    ]
    if attempt:
        line.append((f"{attempt}  ", "warn"))
    if job.progress is not None:
        bar = wording.bar(job.progress, _BAR)
        line.append((f"{bar} " if bar else "", "good"))
        line.append((f"{wording.far(job.progress)} {one_line(job.progress.note)}", ""))
    says = [f"job {one_line(job.id)}", task, f"queue {where}", f"in {one_line(worker.worker)}"]
    operation = Operation("cancel", job.id, name=f"{task} {one_line(job.id)}")
    return Row(f"job {job.id}", fit(line, width), " · ".join(says), operation)


def _search_results(view: View, width: int) -> PaneContent:
    snapshot, heads = view.snapshot, f"with {format_tags(view.state.tags)}"
    if snapshot is None or snapshot.tags != view.state.tags:
        return PaneContent("JOBS", 11, heads, [], 0, "searching …")
    made = [_search_result(found, width, view.now) for found in snapshot.found]
    heads += " (newest only)" * snapshot.has_more
    return PaneContent("JOBS", 11, heads, made, len(made), _none("matching jobs", is_known=snapshot.has_ledger))


def _search_result(found: FoundJob, width: int, now: int) -> Row:
    job = found.job
    task, tags = one_line(job.task or "plain message"), format_tags(job.tags)
    changed = job.ended or job.started or job.enqueued
    note = wording.far(job.progress) if job.progress and job.status in {"running", "pending"} else found.gist
    line = (
        (left(wording.moment(changed, now) if changed else "–", 11), "dim"),
        (left(shown_status(job), 10), {"dead": "bad", "running": "good"}.get(job.status, "")),
        (left(task, _column([task], 22 if width < _WIDE else 32, width)) + " ", ""),
        (f"{tags}  ", "dim"),
        (note, ""),
    )
    says = [f"job {one_line(job.id)}", f"queue {one_line(job.queue)}", f"attempt {job.attempt}", note]
    operation = Operation(
        "replay" if shown_status(job) == "dead" else "cancel", job.id, job.queue, f"{task} {one_line(job.id)}"
    )
    is_final = job.status in {"done", "cancelled"}
    return Row(job.id, fit(line, width), " · ".join(filter(None, says)), None if is_final else operation)


def _failures(view: View, width: int) -> PaneContent:
    found = view.snapshot.failures if view.snapshot else ()
    names = _column(map(_task_of, found), 26 if width < _WIDE else 40, width)
    made = [_failure(info, names, width, view.now) for info in found]
    heads = left("task", names) + " error"
    return PaneContent(
        "FAILURES",
        17,
        heads,
        made,
        len(found),
        _none("failures", is_known=view.snapshot is None or view.snapshot.has_ledger),
    )


def _task_of(info: FailedJob) -> str:
    return one_line(info.task or f"plain message of {info.queue}")


def _failure(info: FailedJob, names: int, width: int, now: int) -> Row:
    task = _task_of(info)
    is_dead = info.outcome == "dead"
    line = fit(
        (
            (wording.moment(info.at, now) + "  ", "dim"),
            (left(one_line(info.outcome), 7), "bad" if is_dead else "warn"),
            (left(task, names) + " ", ""),
            (info.gist, ""),
        ),
        width,
    )
    says = [f"job {one_line(info.id)}", f"queue {one_line(info.queue)}", f"attempt {info.attempt}", info.gist]
    operation = Operation("replay", info.id, queue=info.queue, name=f"{task} {one_line(info.id)}")
    return Row(info.id, line, " · ".join(says), operation if is_dead else None)
