"""One job: its life, what it was called with, what came of it."""

from __future__ import annotations

import json
from typing import Any

from dibs.client.flow_place import count_by_task
from dibs.client.limits import read_blockers
from dibs.dashboard.job_timeline import draw
from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource
from dibs.dashboard.wording import LONGEST, clip, pretty, whole
from dibs.model.flows import readable_body
from dibs.model.message import now_ms


class JobQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Which one."""

    id: str


def look(source: DataSource, query: JobQuery) -> Shown:
    """Return one job; `job` is None where nobody knows it."""
    board = source.board()
    job = source.job(query.id)
    now = now_ms()
    if job is None:
        return {"board": board, "job": None, "now": now}
    body = readable_body(job.body) if job.body and job.task else job.body
    return {
        "board": board,
        "job": job,
        "now": now,
        "blockers": read_blockers(source.broker, job),
        "pause": source.paused_tasks().get(job.task or "") if job.status in {"ready", "delayed", "pending"} else None,
        "place": source.place(job),
        "count_by_task": count_by_task,
        "life": draw(job, now),
        "arguments": None if job.task is None else _arguments(body, source.parameters(job.task)),
        "body": None if body is None else pretty(body),
        "result": None if job.result is None else pretty(job.result),
        "error": None if job.error is None else clip(job.error),
        "headers": [
            (whole(name), pretty(json.dumps(value, default=str).encode())) for name, value in job.headers.items()
        ],
        "is_over": job.status in {"done", "dead", "cancelled"},
    }


def _arguments(body: bytes | None, names: list[str]) -> list[tuple[str, str]] | None:
    """Return a call's arguments one by one, by name, or place where nobody knows that; None: the body is no call."""
    if body is None or len(body) > LONGEST:
        return None
    try:
        call: Any = json.loads(body)
        match call:
            case {"args": list(args), "kwargs": dict(kwargs)}:
                places = [*names, *map(str, range(len(names) + 1, len(args) + 1))]
                pairs = [*zip(places, args, strict=False), *kwargs.items()]
                return [(whole(name), whole(json.dumps(each, ensure_ascii=False, indent=2))) for name, each in pairs]
            case _:
                return None
    except (ValueError, RecursionError):
        return None


PAGE = PageSpec("/job", "Job", "Job", "job.html", JobQuery, look)
