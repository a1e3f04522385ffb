"""PostgreSQL's versions of the statements on flows: rows are written by the batch, and joins are lookups by key."""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.flows import listing, statements
from dibs.brokers.flows.statements import IDS, STEP_COLUMNS
from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.libpq.binding import ByColumns
from dibs.brokers.sql.flows import picture_list, pictures

_TEXTS = {"job", "flow", "namespace", "state", "task", "queue", "cause", "detail", "input"}
_ENDED_COLUMNS = (*STEP_COLUMNS, "detail", "result")
_OF_INPUT = "LATERAL (SELECT * FROM dibs_members WHERE job = edge.input LIMIT 1) AS step"
_OF_JOB = "LATERAL (SELECT * FROM dibs_members WHERE job = edge.job LIMIT 1) AS step"


def _edges(condition: str) -> str:
    return f"LATERAL (SELECT * FROM dibs_inputs WHERE {condition} OFFSET 0) AS edge"


def _rows(columns: tuple[str, ...]) -> str:
    """Return the rows of one array for each column."""
    types = ("text" if name in _TEXTS else "bytea" if name == "result" else "bigint" for name in columns)
    return f"unnest({', '.join(f'CAST(? AS {name}[])' for name in types)})"


def _setting(columns: tuple[str, ...]) -> str:
    """Return the end of an insert that updates. Unlike a join with the rows, it always uses the primary key."""
    changed = (name for name in columns if name not in {"job", "flow"})
    return f"ON CONFLICT (job) DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in changed)}"


_ADD_STEPS = f"INSERT INTO dibs_members ({', '.join(_ENDED_COLUMNS)}) SELECT * FROM {_rows(_ENDED_COLUMNS)}"
_SET_STEPS = f"""
INSERT INTO dibs_members ({statements.STEP}, detail) SELECT *, '' FROM {_rows(STEP_COLUMNS)} {_setting(STEP_COLUMNS)}
"""
_ADD_INPUTS = f"""
INSERT INTO dibs_inputs ({", ".join(statements.INPUT_COLUMNS)}) SELECT * FROM {_rows(statements.INPUT_COLUMNS)}
"""
_COUNT_FLOWS = swap(
    statements.COUNT_FLOW, "VALUES (?, ?, ?, ?, ?, ?, ?)", f"SELECT * FROM {_rows(statements.FLOW_COLUMNS)}"
)

_NEEDED_ENDS = f"""
SELECT {statements.NEEDED_END} FROM dibs_inputs AS edge, {_OF_INPUT} WHERE edge.job {IDS} AND needs_result = 1
"""
_UNFINISHED = swap(
    statements.UNFINISHED,
    "dibs_inputs AS edge CROSS JOIN dibs_members AS step",
    f"{_edges('job = above.id')} CROSS JOIN {_OF_INPUT}",
)
_INNER_FAN_OUTS = swap(statements.INNER_FAN_OUTS, "dibs_inputs AS edge", _edges("job = above.id AND place < 0"))
_BELOW = swap(statements.BELOW, "dibs_inputs AS edge", _edges("input = below.id"))
_FOLLOWING = {
    statement: swap(
        swap(statement, "dibs_inputs AS edge", _edges("input = below.id")), "dibs_members AS step", _OF_JOB
    )
    for statement in (statements.ALL_DEPENDENTS, statements.CANCELLED_WITH, statements.REVIVED_WITH)
}
_WAITS_FOR = f"SELECT step.job, task, state FROM dibs_inputs AS edge, {_OF_INPUT} WHERE edge.job = ? ORDER BY place"
_NEEDED_BY = f"""
SELECT step.job, task, state FROM (SELECT job FROM dibs_inputs WHERE input = ? OFFSET 0) AS edge, {_OF_JOB}
ORDER BY edge.job
"""
_COPY = swap(
    swap(pictures.COPY, "group_concat", "string_agg"),
    "dibs_flows AS known CROSS JOIN dibs_pictures",
    "LATERAL (SELECT * FROM dibs_flows WHERE flow = step.flow LIMIT 1) AS known CROSS JOIN "
    f"LATERAL (SELECT name FROM dibs_pictures WHERE name = {pictures.NAME} LIMIT 1) AS picture",
)
_PICTURED_JOBS = swap(
    pictures.JOBS,
    f"dibs_jobs WHERE id {IDS}",
    f"(SELECT seq FROM dibs_calls WHERE id {IDS} OFFSET 0) AS call, "
    "LATERAL (SELECT * FROM dibs_jobs WHERE seq = call.seq OFFSET 0) AS job",
)

REPLACED = {
    statements.ADD_STEP: ByColumns(_ADD_STEPS),
    statements.SET_STEP: ByColumns(_SET_STEPS),
    statements.SET_END: ByColumns(f"{_ADD_STEPS} {_setting(_ENDED_COLUMNS)}"),
    statements.ADD_INPUT: ByColumns(_ADD_INPUTS),
    statements.COUNT_FLOW: ByColumns(_COUNT_FLOWS),
    statements.NEEDED_ENDS: _NEEDED_ENDS,
    statements.UNFINISHED: _UNFINISHED,
    statements.INNER_FAN_OUTS: _INNER_FAN_OUTS,
    **_FOLLOWING,
    statements.BELOW: _BELOW,
    statements.DEPENDENT_STEPS: swap(
        swap(statements.DEPENDENT_STEPS, "CROSS JOIN", "CROSS JOIN LATERAL"),
        "FROM dibs_members)",
        "FROM dibs_members WHERE job = edge.id LIMIT 1)",
    ),
    statements.WAITS_FOR: _WAITS_FOR,
    statements.NEEDED_BY: _NEEDED_BY,
    **{each: swap(each, "group_concat", "string_agg") for each in (listing.MEMBERS, picture_list.MEMBERS)},
    pictures.COPY: _COPY,
    pictures.JOBS: _PICTURED_JOBS,
}
