"""Builds the table below the timeline, which shows whether every guarantee held. No I/O."""

import msgspec

from dibs.system.fifos import REPORTS_DEATHS
from dibs.tools.demo.history import ITEMS, DemoHistory
from dibs.tools.harness.screen import Figure

#: Seconds within which a dead worker's job must restart if a slot is free (P3). On RabbitMQ the guarantee has no
#: number ("as soon as it sees the connection close"), so the demo sets this limit for a nearby server.
#: Where the system does not report a death, workers have to poll for it.
FILE_RESTART_LIMIT, SERVER_RESTART_LIMIT = (0.5 if REPORTS_DEATHS else 1.0), 2.0
#: Seconds that a slot may be idle while a job is ready. The guarantee (P5) is that no worker hoards jobs. A hoarded
#: job here would wait up to 2 s for another job to end. A busy machine alone can add on the order of 100 ms.
NEGLECT_LIMIT = 0.5


class FinalState(msgspec.Struct, frozen=True):
    """The state after the workers have exited."""

    #: Messages that the broker still had, in any state.
    left: int
    #: Whether the killed worker's executor was gone too.
    is_tree_gone: bool
    #: Whether the other workers shut down cleanly when they were stopped.
    is_orderly: bool


def judge(history: DemoHistory, ending: FinalState, *, restart_limit: float) -> list[Figure]:
    """Return the table."""
    return [
        _sent(history),
        Figure("done", str(len(history.done)), is_kept=len(history.done) == len(history.sent)),
        Figure("lost", str(len(history.lost)), ", ".join(history.lost), not history.lost),
        _twice(history),
        _repeated(history),
        _restart(history, restart_limit),
        Figure("dispatch delay", _ms(history.neglect), "longest wait of a ready job for an idle worker",
             history.neglect <= NEGLECT_LIMIT),
        _makespan(history),
        _ending(ending),
    ]  # fmt: skip


def _sent(history: DemoHistory) -> Figure:
    early = sum(sent.at < history.begin for sent in history.sent)
    return Figure(
        "enqueued",
        str(len(history.sent)),
        f"{early} before the workers started, {len(history.sent) - early} after the kill",
    )


def _twice(history: DemoHistory) -> Figure:
    cut = history.cut
    if cut is None:
        return Figure("run twice", str(len(history.twice)), "the kill hit no job", is_kept=False)
    note = f"{cut.job}, interrupted by the kill after {history.kill.at - cut.start:.2f} s"
    others = [job for job in history.twice if job != cut.job]
    if others:
        note = f"{', '.join(others)} besides {cut.job}, which the kill interrupted"
    return Figure("run twice", str(len(history.twice)), note, history.twice == [cut.job])


def _repeated(history: DemoHistory) -> Figure:
    name, cut, again = "repeated work", history.cut, history.again
    if cut is None or again is None:
        return Figure(name, "?")
    if (items := cut.reached - again.restored) < 0:
        return Figure(name, "?", f"{cut.job} skipped {-items} of its {ITEMS} items", is_kept=False)
    how = f"continued at item {again.restored + 1} of {ITEMS}" if again.restored else "started over"
    note = f"{items} of {cut.reached} items; {cut.job} {how}"
    return Figure(name, f"{items * history.item_seconds:.2f} s", note, is_kept=True)


def _restart(history: DemoHistory, limit: float) -> Figure:
    name = "kill to rerun"
    if history.again is None or history.restart is None or history.recovery is None:
        return Figure(name, "never", is_kept=False)
    note = f"worker {history.again.worker} was free"
    if (waited := history.free_at - history.kill.at) > 0:
        note = f"{_ms(waited)} of it until worker {history.again.worker} was free"
    return Figure(name, _ms(history.restart), f"{note}; limit {_ms(limit)}", history.recovery <= limit)


def _makespan(history: DemoHistory) -> Figure:
    above = (history.makespan / history.ideal - 1) * 100
    note = f"{above:.1f} % above the ideal, {history.ideal:.2f} s (a lower bound)"
    return Figure("total time", f"{history.makespan:.2f} s", note)


def _ending(ending: FinalState) -> Figure:
    troubles = [
        text
        for text, is_true in (
            ("the broker still has messages", ending.left > 0),
            ("the killed worker's executor kept running", not ending.is_tree_gone),
            ("a worker did not shut down cleanly", not ending.is_orderly),
        )
        if is_true
    ]
    note = "; ".join(troubles) or "the killed worker's executor died with it"
    return Figure("left over", str(ending.left), note, not troubles)


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms"
