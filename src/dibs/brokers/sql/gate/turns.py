"""Fair turns: gives them to jobs that become due, and decides whose turn it is in a claim.

A gated job without `fair` has no stored turn, so it costs nothing. These jobs get one turn in each round.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence

from dibs.brokers.pacing import next_turn
from dibs.brokers.sql.gate.key_use import Candidate
from dibs.brokers.sql.gate.table import GateTable
from dibs.brokers.sql.gate.turn_table import Clock, Value
from dibs.brokers.tables.connection import Connection


def give(
    connection: Connection,
    gate: GateTable,
    due: Sequence[tuple[int, Value]],
    returning: Collection[int] = (),
    limit_keys: Mapping[int, str] | None = None,
) -> list[int]:
    """Return a turn for each `seq` and value, in order. The jobs `returning` had started, and go first again.

    The clock can pass the jobs that wait for a key. A job with that key in `limit_keys` joins their round instead.
    """
    spans = gate.turns.spans(connection, {value for _, value in due}) if due else {}
    lasts = {value: span.last for value, span in spans.items()}
    keys = {
        (seq, value): (value.queue, value.rank, key)
        for seq, value in due
        if limit_keys and (key := limit_keys.get(seq)) and spans[value].clock > (spans[value].last or 0)
    }
    wanted = list(set(keys.values()))
    fronts = dict(zip(wanted, gate.turns.fronts(connection, wanted), strict=True)) if wanted else {}
    turns = []
    for seq, value in due:
        clock, first, _ = spans[value]
        if (seq, value) in keys and (front := fronts[keys[seq, value]]) is not None:
            clock = min(clock, front)
        if seq in returning:
            turns.append(clock if first is None else min(clock, first))
        else:
            lasts[value] = turn = next_turn(clock, lasts[value])
            turns.append(turn)
    return turns


class Rounds:
    """The clocks of the queues that have fair jobs, during one claim. It only reads.

    Args:
        clocks: by queue and priority.
        served: the queues, beginning with the one whose last start is longest ago.
    """

    def __init__(self, clocks: dict[str, dict[int, Clock]], served: Iterable[str]) -> None:
        self._stored = clocks
        self._clocks: dict[tuple[str, int], Clock] = {}
        self._served = {queue: place for place, queue in enumerate(served)}

    def place(self, queue: str, rank: int, turn: int | None) -> tuple[int, float]:
        """Return what sorts the next jobs of one priority. Queues alternate, as their turns do not compare."""
        clock = self._clock(queue, rank)
        if turn is not None:
            ahead: float = turn - clock.turn
        elif (ahead := _shared_turn(clock) - clock.turn) > 1:
            ahead = math.inf  # the next fair job may be many turns ahead, because others were cancelled
        return self._served.get(queue, -1), ahead

    def start(self, job: Candidate) -> None:
        """Count a job's start."""
        self._served[job.queue] = max(self._served.values(), default=0) + 1
        if job.queue not in self._stored:
            return
        clock = self._clock(job.queue, job.rank)
        if job.turn is None:
            after = Clock(clock.turn, min(_shared_turn(clock), clock.turn + 1))
        else:
            after = Clock(max(clock.turn, job.turn), clock.shared)
        if after != clock:
            self._clocks[job.queue, job.rank] = after

    def confirm(self, started: Iterable[Candidate]) -> dict[tuple[str, int], Clock]:
        """Count only the starts of these jobs, and return the clocks that have changed."""
        self._clocks = {}
        for job in started:
            self.start(job)
        return self._clocks

    def _clock(self, queue: str, rank: int) -> Clock:
        return self._clocks.get((queue, rank)) or self._stored.get(queue, {}).get(rank) or Clock()


def _shared_turn(clock: Clock) -> int:
    """Return the next turn of the jobs without `fair`. If they have missed rounds, they join the current one."""
    return next_turn(clock.turn - 1, clock.shared)
