"""Reads the pictures that `pictures.py` keeps, in the form of the flows that still have their steps."""
# ruff: noqa: S608 -- built from constants

import json
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from dibs.brokers.flows.contract import MOST_CAUSES, Member
from dibs.brokers.flows.reading import listed
from dibs.brokers.sql.flows import pictures
from dibs.brokers.sql.flows.pictures import COPIED, OPEN, PICTURES, STEP, Picture
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import DEAD
from dibs.ledger.flow_info import JOB_STATES, FlowInfo
from dibs.ledger.job_info import JobInfo

# Served by dibs_pictures_newest and dibs_pictures_newest_in.
_NEWEST = f"{PICTURES} ORDER BY changed DESC LIMIT ?"
_NEWEST_IN = f"{PICTURES} WHERE namespace = ? ORDER BY changed DESC LIMIT ?"
# Served by dibs_picture_members_of.
_WITH_JOB = "SELECT picture FROM dibs_picture_members WHERE job = ?"
# Served by dibs_picture_members_open. A replayed job may be dead again before the next review.
_LETTERS = f"SELECT job, task FROM dibs_picture_members WHERE picture = ? AND {OPEN} ORDER BY state LIMIT ?"
# Served by the primary key and dibs_members_of. A large flow is copied in many transactions.
MEMBERS = f"""
SELECT {STEP} FROM dibs_picture_members WHERE picture = :name
UNION ALL
SELECT {COPIED} FROM dibs_members AS step
WHERE flow = (SELECT flow FROM dibs_flows WHERE flow = :flow AND flow || '\n' || changed = :name)
"""


class PictureList:
    """The pictures that one operator sees. `namespace` has its dot, and None means all."""

    def __init__(self, connection: Connection, namespace: str | None) -> None:
        self._connection = connection
        self._namespace = namespace

    def add_to(self, flows: list[FlowInfo], most: int) -> list[FlowInfo]:
        """Complete a list of flows with the newest pictures. Of several flows with one id, it has the last."""
        listing = {flow.id: flow for flow in flows if flow.status != "finished"}
        if len(listing) >= most:
            return flows
        statement, scope = (_NEWEST, ()) if self._namespace is None else (_NEWEST_IN, (self._namespace,))
        kept = [_describe(Picture(*row)) for row in self._connection.execute(statement, (*scope, most))]
        # A flow that is being copied has lost steps, so its picture must come first.
        for flow in sorted([*kept, *flows], key=lambda flow: -flow.changed):
            listing.setdefault(flow.id, flow)
        return list(listing.values())[:most]

    def of_flow(self, flow: FlowInfo) -> Picture | None:
        """Return the picture of a flow that is being copied."""
        return self._newest([pictures.name_of(flow.id, flow.changed)])

    def of_job(self, job_id: str) -> Picture | None:
        """Return the newest picture with this member, unless a later job has its id."""
        picture = self._newest(name for (name,) in self._connection.execute(_WITH_JOB, (job_id,)).fetchall())
        job = picture and pictures.find_jobs(self._connection, [job_id]).get(job_id)
        return None if picture and job and job.enqueued > picture.taken else picture

    def whole(self, picture: Picture, most: int) -> tuple[FlowInfo, list[Member]] | None:
        """See `Flows.whole`. None if a part of the picture is deleted."""
        flow, size = _describe(picture), pictures.size_of(picture)
        if pictures.has_open_steps(picture):
            flow.causes.extend(self._find_letters(picture))
        if size > most:
            return flow, []
        rows = self._connection.execute(MEMBERS, {"name": picture.name, "flow": picture.flow}).fetchall()
        return (flow, _to_members(rows)) if len(rows) == size else None

    def _newest(self, names: Iterable[str]) -> Picture | None:
        found = (Picture(*row) for row in self._connection.execute(pictures.NAMED, (listed(names),)))
        own = [picture for picture in found if self._namespace in {None, picture.namespace}]
        return max(own, key=lambda picture: picture.taken, default=None)

    def _find_letters(self, picture: Picture) -> list[JobInfo]:
        tasks = dict(self._connection.execute(_LETTERS, (picture.name, MOST_CAUSES)).fetchall())
        return [
            JobInfo(
                id=job.id,
                task=tasks[job.id],
                queue=job.queue.removeprefix(picture.namespace),
                status="dead",
                priority=0,
                attempt=1,
                ended=job.ended,
            )
            for job in sorted(pictures.find_jobs(self._connection, tasks).values(), key=lambda job: job.ended)
            if job.state == DEAD and job.enqueued <= picture.taken
        ]


def _describe(picture: Picture) -> FlowInfo:
    counts = json.loads(picture.counts)
    return FlowInfo(
        id=picture.flow,
        task=picture.task,
        status="finished",
        counts={state: counts[state] for state in JOB_STATES if state in counts},
        changed=picture.changed,
    )


def _to_members(rows: list[Any]) -> list[Member]:
    """Return the members with their edges, each of which one or both of its ends have recorded."""
    inputs, origins = defaultdict[str, set[str]](set), defaultdict[str, set[str]](set)
    for job, _, _, _, own, dependents, origin_of in rows:
        if own:
            inputs[job].update(own.split("\n"))
        for edges, others in ((inputs, dependents), (origins, origin_of)):
            for other in others.split("\n") if others else ():
                edges[other].add(job)
    return [
        Member(job, task, state, changed, _as_lines(inputs.get(job)), _as_lines(origins.get(job)))
        for job, task, state, changed, *_ in rows
    ]


def _as_lines(ids: set[str] | None) -> str | None:
    return "\n".join(ids) if ids else None
