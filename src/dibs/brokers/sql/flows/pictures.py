"""Keeps the pictures of finished flows, for as long as a flow's last job is kept or one of its jobs is a dead letter.

The pruner copies each step that it deletes: its id, task, state, time and edges, but no result and no error. Only
`picture_list.py` reads the copies, so they hold no id and release no job. A picture that would lack steps, as
of a flow that dibs 0.4.0 began to prune, is not kept. The caller has begun the transaction and locked the flows.
"""
# ruff: noqa: S608 -- built from constants

import json
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import astuple, dataclass, fields
from typing import NamedTuple

from dibs.brokers.flows.listing import FlowList
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.rules import SHOWN, State
from dibs.brokers.flows.statements import IDS, ORIGIN
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import insert_into
from dibs.brokers.tables.states import CANCELLED, DEAD, DONE

#: The ms between two reviews of a picture with a replayed job, and of one with a dead letter. The latter only finds
#: what `follow` was not told: a move, or an action from before a migration.
_WHILE_REPLAYED, _WHILE_DEAD = 10_000, 86_400_000
#: Reading a picture's dead and replayed steps counts as at least this many steps of a batch.
_LEAST_COST = 10
_STATES: dict[int, State] = {DEAD: "dead", DONE: "done", CANCELLED: "cancelled"}


@dataclass(slots=True)
class Picture:
    """A row of `dibs_pictures`."""

    #: See `name_of`.
    name: str
    flow: str
    namespace: str
    task: str
    #: `FlowInfo.counts`, as JSON.
    counts: str
    changed: int
    #: A job that was enqueued later is not a member, whatever its id.
    taken: int
    #: When a pruner must review it.
    due: int


class MemberRow(NamedTuple):
    """The row of a job that has the id of a member."""

    id: str
    queue: str
    state: int
    enqueued: int
    ended: int
    keep: int


_FIELDS = [field.name for field in fields(Picture)]
PICTURES = f"SELECT {', '.join(_FIELDS)} FROM dibs_pictures"
#: The condition of dibs_picture_members_open.
OPEN = "state IN ('dead', 'released')"
NAME = "known.flow || '\n' || known.changed"
_IS_ORIGIN = f"substr(edge.job, length(edge.job)) = '{ORIGIN}'"
_EDGES = "SELECT group_concat({}, '\n') FROM dibs_inputs AS edge WHERE {}"
#: The columns of `dibs_picture_members`, from a `step`. Either end deletes an edge, so both record it.
COPIED = f"""
step.job, step.task, step.state, step.changed, ({_EDGES.format("input", "edge.job = step.job")}),
({_EDGES.format("edge.job", f"input = step.job AND NOT {_IS_ORIGIN}")}),
({_EDGES.format("substr(edge.job, 1, length(edge.job) - 1)", f"input = step.job AND {_IS_ORIGIN}")})
"""
STEP = "job, task, state, changed, inputs, dependents, origin_of"

# Served by the primary keys and dibs_inputs_of.
COPY = f"""
INSERT INTO dibs_picture_members (picture, {STEP})
SELECT name, {COPIED} FROM dibs_members AS step CROSS JOIN dibs_flows AS known CROSS JOIN dibs_pictures
WHERE step.job {IDS} AND known.flow = step.flow AND name = {NAME} ON CONFLICT DO NOTHING
"""
# Served by the primary keys and dibs_members_of. A deleted step is the last job, or an input of another step.
_WHOLE = f"""
SELECT flow, namespace, changed FROM dibs_flows AS known WHERE flow {IDS}
AND (SELECT 1 FROM dibs_pictures WHERE name = {NAME}) IS NULL
AND (SELECT flow FROM dibs_members WHERE job = known.flow) = flow
AND (SELECT 1 FROM dibs_members AS step WHERE step.flow = known.flow AND state IN ('done', 'dead') AND inputs > 0
     AND inputs > (SELECT count(*) FROM dibs_inputs AS edge WHERE edge.job = step.job) LIMIT 1) IS NULL
"""
# Served by the index of the ids.
JOBS = f"SELECT id, queue, state, coalesce(enqueued, 0), coalesce(ended, 0), keep FROM dibs_jobs WHERE id {IDS}"
# Served by the primary keys.
NAMED = f"{PICTURES} WHERE name {IDS}"
_UNCOPIED = f"SELECT {NAME} FROM dibs_flows AS known WHERE flow {IDS}"
_SIZES = f"SELECT picture, count(*) FROM dibs_picture_members WHERE picture {IDS} GROUP BY picture"
ADD = insert_into("dibs_pictures", _FIELDS)
_SET = "UPDATE dibs_pictures SET counts = ?, changed = ?, due = ? WHERE name = ?"
_SET_STEP = "UPDATE dibs_picture_members SET state = ?, changed = ? WHERE picture = ? AND job = ?"
_DELETE_STEPS = f"""
DELETE FROM dibs_picture_members
WHERE (picture, job) IN (SELECT picture, job FROM dibs_picture_members WHERE picture {IDS} ORDER BY picture LIMIT ?)
"""
_DELETE_EMPTY = f"""
DELETE FROM dibs_pictures WHERE name {IDS}
AND (SELECT 1 FROM dibs_picture_members WHERE picture = name LIMIT 1) IS NULL
"""
# Served by dibs_pictures_due.
_DUE = "SELECT name, flow FROM dibs_pictures WHERE due <= ? ORDER BY due LIMIT ?"
# Served by dibs_picture_members_of. The concatenation rules out dibs_picture_members_open.
_OPEN_AMONG = f"""
SELECT picture, job, state FROM dibs_picture_members WHERE job {IDS} AND state || '' IN ('dead', 'released')
"""
# Served by dibs_picture_members_open. Replayed jobs come first.
_OPEN_OF = (
    f"SELECT picture, job, state FROM dibs_picture_members WHERE picture = ? AND {OPEN} ORDER BY state DESC LIMIT ?"
)


def name_of(flow: str, ended: int) -> str:
    """Return the key of a picture. A later flow may have the same id."""
    return f"{flow}\n{ended}"


def find_jobs(connection: Connection, ids: Collection[str]) -> dict[str, MemberRow]:
    """Return the rows of the jobs that have these ids now."""
    return {row[0]: MemberRow(*row) for row in connection.execute(JOBS, (listed(ids),))} if ids else {}


def find_whole(connection: Connection, flows: Iterable[str]) -> list[tuple[str, str, int]]:
    """Return the id, namespace and end of those finished flows that have all their steps, and no picture yet."""
    return connection.execute(_WHOLE, (listed(flows),)).fetchall()


def copy(connection: Connection, members: Sequence[tuple[str, str]], now: int) -> None:
    """Copy steps that will be deleted, given as job and flow. The first steps of a flow begin its picture."""
    if whole := find_whole(connection, {flow for _, flow in members}):
        flows = FlowList(connection, None, 0).describe([(flow, "finished", ended) for flow, _, ended in whole])
        new = [
            Picture(name_of(flow.id, ended), flow.id, namespace, flow.task, json.dumps(flow.counts), ended, now, now)
            for flow, (_, namespace, ended) in zip(flows, whole, strict=True)
        ]
        connection.executemany(ADD, [astuple(picture) for picture in new])
    connection.execute(COPY, (listed(job for job, _ in members),))


def follow(connection: Connection, letters: Collection[str], now: int) -> None:
    """Show in their pictures that these dead letters were replayed or dropped."""
    if steps := connection.execute(_OPEN_AMONG, (listed(letters),)).fetchall():
        pictures = _read(connection, {name for name, _, _ in steps})
        _store(connection, _update_steps(connection, pictures, steps, now))


def find_due(connection: Connection, now: int, most: int) -> dict[str, str]:
    """Return the flow of at most `most` pictures that need a review, by their names."""
    return dict(connection.execute(_DUE, (now, most)).fetchall())


def review(connection: Connection, names: Collection[str], now: int, most: int) -> bool:
    """Delete those of these pictures whose time is over, and set the next review of the others.

    It handles about `most` steps, and returns whether it has left some.
    """
    pictures = _read(connection, names)
    flows = {picture.flow for picture in pictures.values()}
    uncopied = {name for (name,) in connection.execute(_UNCOPIED, (listed(flows),))}
    last_jobs = find_jobs(connection, flows)
    reviewed, over, room = list[Picture](), list[str](), most
    for picture in pictures.values():
        if picture.name in uncopied:
            picture.due = now + _WHILE_REPLAYED
        elif not has_open_steps(picture):
            job = last_jobs.get(picture.flow)
            picture.due = job.ended + job.keep if job and job.enqueued <= picture.taken else 0
            if picture.due <= now:
                over.append(picture.name)
                continue
        elif room > 0:
            room -= max(_LEAST_COST, _review_steps(connection, picture, now, most))
        else:
            continue
        reviewed.append(picture)
    sizes = dict(connection.execute(_SIZES, (listed({each.name for each in reviewed} - uncopied),)).fetchall())
    broken = {each.name for each in reviewed if each.name not in uncopied and sizes.get(each.name) != size_of(each)}
    _store(connection, [picture for picture in reviewed if picture.name not in broken])
    return _delete(connection, [*over, *broken], most) or room <= 0


def size_of(picture: Picture) -> int:
    """Return the number of steps that a complete picture has."""
    return sum(json.loads(picture.counts).values())


def has_open_steps(picture: Picture) -> bool:
    """Return whether a member is a dead letter, or was replayed and has not ended."""
    return not {"dead", "enqueued"}.isdisjoint(json.loads(picture.counts))


def _read(connection: Connection, names: Collection[str]) -> dict[str, Picture]:
    return {row[0]: Picture(*row) for row in connection.execute(NAMED, (listed(names),))}


def _review_steps(connection: Connection, picture: Picture, now: int, most: int) -> int:
    """Update at most `most` dead and replayed steps, and return their number. A change keeps the picture due."""
    steps = connection.execute(_OPEN_OF, (picture.name, most)).fetchall()
    picture.due = now + (_WHILE_REPLAYED if "enqueued" in json.loads(picture.counts) else _WHILE_DEAD)
    _update_steps(connection, {picture.name: picture}, steps, now)
    return len(steps)


def _update_steps(
    connection: Connection, pictures: dict[str, Picture], steps: Sequence[tuple[str, str, State]], now: int
) -> list[Picture]:
    """Give steps the states of their jobs, and return the changed pictures. A deleted job counts as cancelled."""
    jobs = find_jobs(connection, [job_id for _, job_id, _ in steps])
    counts: dict[str, Counter[str]] = {}
    rows = []
    for name, job_id, before in steps:
        picture, job = pictures[name], jobs.get(job_id)
        job = job if job and job.enqueued <= picture.taken else None
        if (state := _STATES.get(job.state, "released") if job else "cancelled") != before:
            changed = job.ended if job and job.state in _STATES else now
            rows.append((state, changed, name, job_id))
            picture.changed, picture.due = max(picture.changed, changed), now
            if name not in counts:
                counts[name] = Counter(json.loads(picture.counts))
            counts[name].update({SHOWN[before]: -1, SHOWN[state]: 1})
    if rows:
        connection.executemany(_SET_STEP, rows)
    for name, own in counts.items():
        pictures[name].counts = json.dumps(+own)
    return [pictures[name] for name in counts]


def _store(connection: Connection, pictures: Sequence[Picture]) -> None:
    if pictures:
        connection.executemany(_SET, [(each.counts, each.changed, each.due, each.name) for each in pictures])


def _delete(connection: Connection, names: Collection[str], most: int) -> bool:
    """Delete at most `most` steps of these pictures, and the pictures that have no more. Return whether some have."""
    if not names:
        return False
    connection.execute(_DELETE_STEPS, (listed(names), most))
    return connection.execute(_DELETE_EMPTY, (listed(names),)).rowcount < len(names)
