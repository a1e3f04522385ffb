"""Decides when the resting lines that a claim has read or changed are read again."""

from collections import defaultdict
from collections.abc import Collection

from dibs.brokers.sql.gate import joint_lines, lines
from dibs.brokers.sql.gate.key_use import Candidate, KeyUse
from dibs.brokers.sql.gate.table import GateTable
from dibs.brokers.tables.connection import Connection

#: The ms after which the line of a covered key is read again. A purged job frees its key without waking it.
_COVERED_REST = 10_000


class Timers:
    """The resting lines of one claim. Only `store` writes."""

    def __init__(self, use: KeyUse) -> None:
        self._use = use
        #: The first job of each resting line that was read, and the lines without jobs.
        self.woken: dict[str, Candidate] = {}
        self.emptied: set[str] = set()
        #: The lines that need a timer in any case, each with a job that has its keys.
        self.changed: dict[str, Candidate] = {}

    def are_outdated(self) -> bool:
        """Tell whether `store` has work even if no job starts."""
        return bool(self._find_wakes(()) or self._choose_scouts())

    def store(self, connection: Connection, gate: GateTable, started: Collection[Candidate]) -> Collection[str]:
        """Send the scouts and set the timers after these starts. Return the lines that have got a timer."""
        if not (self.woken or self.emptied or self.changed):
            return ()
        now, scouts = self._use.now, self._choose_scouts()
        moves = defaultdict[str, list[int]](list)
        for line, target in scouts.items():
            moves[target].append(self.woken[line].seq)
            if target.startswith(lines.RESTING):
                self.changed[target] = self.woken[line]
        wakes = self._find_wakes({each.key for job in started for each in job.limits or (job,)})
        if scouts:
            gate.move(connection, moves)
            wakes |= {line: wakes.get(line, now) + joint_lines.SCOUT_REST for line in scouts}
        if wakes:
            gate.rates.set_timers(connection, wakes | self._find_resumed(connection, gate, wakes), now)
        return wakes

    def _choose_scouts(self) -> dict[str, str]:
        firsts = [(line, job) for line, job in self.woken.items() if lines.JOINT in line and line not in self.changed]
        if not firsts:
            return {}
        self._use.load([job for _, job in firsts])
        firsts.sort(key=lambda first: (-first[1].rank, first[1].turn or 0, first[1].seq))
        return joint_lines.choose_scouts(firsts, self._use)

    def _find_wakes(self, started: Collection[str]) -> dict[str, int]:
        """Return the lines that need a new timer. The line of a key in `started` goes behind the open ones."""
        use = self._use
        jobs, wakes = self.woken | self.changed, dict.fromkeys(self.emptied, use.now)
        use.load(list(jobs.values()))
        for line, job in jobs.items():
            key = lines.key_of(line)
            if use.is_covered(key, job):
                wakes[line] = use.now + _COVERED_REST
                continue
            wake = max(map(use.opens_at, joint_lines.awaited(line, job)), default=use.now)
            if wake > use.now or (key if job.more else job.key) in started or line in self.changed:
                wakes[line] = wake
        return wakes

    def _find_resumed(self, connection: Connection, gate: GateTable, timed: Collection[str]) -> dict[str, int]:
        """Return timers that have run out, for the lines whose pause an operator has ended during the claim."""
        joint = {
            line: job for line, job in (self.woken | self.changed).items() if lines.JOINT in line and line in timed
        }
        keys = {*map(lines.key_of, timed), *(each.key for job in joint.values() for each in job.limits)}
        paused = set(filter(self._use.is_paused, keys))
        resumed = paused.difference(gate.rates.hold_pauses(connection, paused)) if paused else ()
        return dict.fromkeys([*lines.resting(resumed), *joint], self._use.now) if resumed else {}
