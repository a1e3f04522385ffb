"""The lines of jobs that wait for several limits at once. No I/O.

Between the lines of two keys that open in turn, a backlog would move back and forth for every start. So a job that
meets another closed key moves to the *joint line* of all the keys that it has met, which is open only if they all
are. It is a resting line.

Many joint lines can wait for one key, such as one for each tenant. Claims keep reading only the best few. Each other
line sends its first job to that key's own line as a *scout*, and rests until the scout leaves.
"""

import functools
import zlib
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import combinations

from dibs.brokers.sql.gate import lines
from dibs.brokers.sql.gate.key_use import Candidate, KeyUse

#: The most joint lines that wait for one key without a scout.
WATCHED = 8
#: The ms after which a line sends another scout, because the last one may have been cancelled or have expired.
SCOUT_REST = 10_000


def name(queue: str, keys: Collection[str], *, is_fair: bool) -> str:
    """Return the joint line of two or more keys."""
    return lines.RESTING + lines.name(_join(queue, keys), is_fair=is_fair)


def line_keys(queue: str, keys: Sequence[str]) -> Sequence[str]:
    """Return the `lines.key_of` of each line in which a job can wait for these keys of its limits."""
    return [*keys, *(_join(queue, subset) for subset in _subsets(keys))] if len(keys) > 1 else keys


def awaited(line: str, job: Candidate) -> Sequence[Candidate]:
    """Return those of the job's limits for which this line waits."""
    if lines.JOINT in line:
        return [each for each in job.limits if _mark(each.key) in line]
    return [each for each in job.limits if each.key == lines.key_of(line)] if job.more else (job,)


def widen(source: str, target: str, job: Candidate) -> str:
    """Return the next line of a job in the line `source`, for which `KeyUse.acquire` has returned `target`."""
    met = _awaited_keys(target, job)
    keys = met | _awaited_keys(source, job)
    # All jobs of a task share its limits without `by`. Meeting them one by one would move the whole backlog for each.
    common = {each.key for each in job.limits if not each.keys.by_label}
    if met <= common and not lines.key_of(source):
        keys |= common
    return name(job.queue, keys, is_fair=job.turn is not None) if met and len(keys) > 1 else target


def left_behind(source: str, target: str, job: Candidate) -> Iterator[str]:
    """Yield the joint lines for which a job can be a scout in `source`, but not in `target`. A start has none."""
    before, after = _awaited_keys(source, job), _awaited_keys(target, job)
    for subset in _subsets(job.keys.limit_keys) if before else ():
        if before.issubset(subset) and not (after and after.issubset(subset)):
            yield name(job.queue, subset, is_fair=job.turn is not None)


def choose_scouts(firsts: Iterable[tuple[str, Candidate]], use: KeyUse) -> dict[str, str]:
    """Return the line to which each joint line must send its first job. `firsts` has the best jobs first."""
    scouts, waiting = {}, Counter[str]()
    for line, job in firsts:
        limits = awaited(line, job)
        target = use.find_full([each.key for each in limits], job) or use.find_resting(limits, job)
        if target is not None:
            key = lines.key_of(target)
            waiting[key] += 1
            if waiting[key] > WATCHED or use.is_covered(key, job):  # the number of covered keys has no bound
                scouts[line] = target
    return scouts


def _awaited_keys(line: str, job: Candidate) -> set[str]:
    return set() if line.startswith(lines.BEHIND) else {each.key for each in awaited(line, job)}


def _subsets(keys: Sequence[str]) -> Iterator[tuple[str, ...]]:
    for size in range(2, len(keys) + 1):
        yield from combinations(keys, size)


def _join(queue: str, keys: Iterable[str]) -> str:
    """A line has one timer for all queues, but each queue needs its own scout."""
    return lines.JOINT + " ".join([_mark(queue), *sorted(map(_mark, keys))])


@functools.lru_cache(4096)
def _mark(key: str) -> str:
    """Shorten a key, which ends in a digest. Each waiting job has its line's name in a row and in indexes."""
    return f"{zlib.crc32(key.encode()):08x}{key[-12:]}"
