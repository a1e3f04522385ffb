"""The statements on the tables of flows, which SQLite and PostgreSQL both run. A list of ids is JSON.

They have only lookups by key, so the cost of a member does not depend on the size of its flow.
"""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.flows.rules import CANCEL_MARK, Step
from dibs.brokers.tables.schema import insert_into
from dibs.model.flows import FIRST_VERSION

IDS = "IN (SELECT value FROM json_each(?))"
STEP_COLUMNS = Step.__struct_fields__
STEP = ", ".join(STEP_COLUMNS)
INPUT_COLUMNS = ("job", "place", "input", "must_succeed", "needs_result")
FLOW_COLUMNS = ("flow", "namespace", "members", "unfinished", "pending", "stalled", "changed")
#: Added to the place of a fan-out among the inputs of its parent. The primary key then finds it without the others.
NESTED = -(1 << 30)
#: A fan-out replaces a job's inputs with its children. Its id with this suffix, which no id has, then gets the job
#: and its former inputs as inputs, for the flow's picture. No step has that name, so no rule follows these edges.
#: They are deleted with their inputs.
ORIGIN = "\n"
#: The condition of dibs_members_waiting, which SQLite must find in a statement word for word.
_WAITING = "state IN ('pending', 'ready', 'stalled')"
#: The conditions of dibs_flows_open and dibs_flows_over.
OPEN, OVER = "(unfinished > 0 OR stalled > 0)", "unfinished = 0 AND stalled = 0"
#: A step that needs a dead job, and will stall when its other inputs have ended. Its flow is stalled already.
IS_HELD_UP = "needed_dead > 0 AND needed_cancelled = 0 AND state = 'pending'"
#: The flows of a namespace that have such steps, with their number. Served by dibs_members_held_up. PostgreSQL reads
#: all steps instead, because adding an index must wait for every open transaction that has enqueued a flow.
HELD_UP = f"""
SELECT flow, jobs, (SELECT stalled FROM dibs_flows WHERE flow = held.flow) AS stalled
FROM (SELECT flow, count(*) AS jobs FROM dibs_members WHERE {IS_HELD_UP} GROUP BY flow) AS held
WHERE (SELECT namespace = coalesce(:namespace, namespace) FROM dibs_flows WHERE flow = held.flow)
"""
#: Whether a job must succeed for another. Served by dibs_inputs_of.
IS_NEEDED = "coalesce((SELECT 1 FROM dibs_inputs WHERE input = step.job AND must_succeed = 1 LIMIT 1), 0)"


def _following(*, edges: str = "TRUE", steps: str = "TRUE") -> str:
    """Return a query for the dependents of the given jobs, as far as edges and steps meet these conditions."""
    return f"""
WITH RECURSIVE below (id, state) AS (
    SELECT step.job, step.state
    FROM (SELECT DISTINCT job FROM dibs_inputs WHERE input {IDS} AND {edges}) AS edge CROSS JOIN dibs_members AS step
    WHERE step.job = edge.job AND {steps}
    UNION
    SELECT step.job, step.state FROM below CROSS JOIN dibs_inputs AS edge CROSS JOIN dibs_members AS step
    WHERE edge.input = below.id AND step.job = edge.job AND {edges} AND {steps}
)
SELECT id, state FROM below
"""


# Served by the primary keys.
TASKS = f"SELECT DISTINCT queue, task FROM dibs_members WHERE job {IDS}"
IS_OPEN = f"SELECT {OPEN} FROM dibs_flows WHERE flow = ?"
STEPS = f"SELECT {STEP} FROM dibs_members WHERE job {IDS}"
PAGE = f"SELECT {STEP} FROM dibs_members WHERE job > ? ORDER BY job LIMIT ?"
ENDS = f"SELECT job, detail, result FROM dibs_members WHERE job {IDS}"
DETAILS = f"SELECT job, task, detail FROM dibs_members WHERE job {IDS}"
CALLS = f"SELECT job, call FROM dibs_member_calls WHERE job {IDS}"
INPUTS = f"SELECT job, input, must_succeed, needs_result FROM dibs_inputs WHERE job {IDS} ORDER BY job, place"
# Only small results: the caller decides how many large ones fit.
NEEDED_END = "edge.job, input, state, cause, detail, length(result), CASE WHEN length(result) <= 1024 THEN result END"
NEEDED_ENDS = f"""
SELECT {NEEDED_END} FROM dibs_inputs AS edge CROSS JOIN dibs_members AS step
WHERE edge.job {IDS} AND needs_result = 1 AND step.job = edge.input
"""
# A released job no longer waits, even if one of its inputs was replayed. A marked job may have ended before its
# stalled inputs were cancelled.
UNFINISHED = f"""
WITH RECURSIVE above (id, state, version, mark) AS (
    SELECT job, state, version, needed_cancelled FROM dibs_members WHERE job {IDS}
    UNION
    SELECT step.job, step.state, step.version, step.needed_cancelled
    FROM above CROSS JOIN dibs_inputs AS edge CROSS JOIN dibs_members AS step
    WHERE (above.state IN ('pending', 'stalled') OR mark >= {CANCEL_MARK})
    AND edge.job = above.id AND step.job = edge.input
)
SELECT id, state, version FROM above WHERE state IN ('pending', 'ready', 'released', 'stalled')
"""
INNER_FAN_OUTS = f"""
WITH RECURSIVE above (id, parent) AS (
    SELECT input, job FROM dibs_inputs WHERE job {IDS} AND place < 0
    UNION
    SELECT input, job FROM above CROSS JOIN dibs_inputs AS edge WHERE edge.job = above.id AND place < 0
)
SELECT id, parent FROM above
"""
COUNT_NESTED = f"SELECT job, count(*) FROM dibs_inputs WHERE job {IDS} AND place < 0 GROUP BY job"
WAITS_FOR = """
SELECT step.job, task, state FROM dibs_inputs AS edge CROSS JOIN dibs_members AS step
WHERE edge.job = ? AND step.job = edge.input ORDER BY place
"""

# Served by dibs_inputs_of.
DEPENDENTS = f"SELECT input, job, must_succeed FROM dibs_inputs WHERE input {IDS}"
DEPENDENT_STEPS = f"""
SELECT step.* FROM (SELECT DISTINCT job AS id FROM dibs_inputs WHERE input {IDS}) AS edge
CROSS JOIN (SELECT {STEP} FROM dibs_members) AS step WHERE step.job = edge.id
"""
# Nearest first. The recursion stops at the limit.
BELOW = f"""
WITH RECURSIVE below (id) AS (
    SELECT job FROM dibs_inputs WHERE input {IDS}
    UNION
    SELECT edge.job FROM below CROSS JOIN dibs_inputs AS edge WHERE edge.input = below.id
)
SELECT id FROM below LIMIT ?
"""
ALL_DEPENDENTS = _following(steps="step.state <> 'cancelled'")
CANCELLED_WITH = _following(edges="must_succeed = 1", steps="step.state IN ('pending', 'stalled')")
REVIVED_WITH = _following(steps="step.state = 'stalled'")
OUTER_FAN_OUTS = _following(edges="place < 0")
NEST = f"""
UPDATE dibs_inputs SET place = place + {NESTED} WHERE input {IDS} AND +place >= 0
AND (SELECT waits = 1 AND version > {FIRST_VERSION} FROM dibs_members AS step WHERE step.job = dibs_inputs.job)
"""
NEEDED_BY = """
SELECT step.job, task, state FROM dibs_inputs AS edge CROSS JOIN dibs_members AS step
WHERE edge.input = ? AND step.job = edge.job ORDER BY edge.job
"""

# Served by dibs_members_waiting. Only RabbitMQ's leader leaves jobs ready.
READY = f"SELECT {STEP} FROM dibs_members WHERE state = 'ready' AND {_WAITING} AND queue = ? ORDER BY rowid LIMIT ?"
_UNRELEASED = f"FROM dibs_members WHERE state IN ('pending', 'ready') AND {_WAITING}"
UNRELEASED = f"SELECT job {_UNRELEASED} AND queue = ? AND task = ? AND (? OR waits = 1 AND version > {FIRST_VERSION})"
UNRELEASED_TASKS = f"SELECT DISTINCT task, queue {_UNRELEASED}"
COUNT_WAITING = f"SELECT state, queue, count(*) FROM dibs_members WHERE {_WAITING} GROUP BY state, queue"

# Served by dibs_flows_over and dibs_members_of.
FINISHED = f"SELECT flow FROM dibs_flows WHERE {OVER} AND changed <= ? ORDER BY changed LIMIT ?"
MEMBERS = f"SELECT job, flow FROM dibs_members WHERE flow {IDS} ORDER BY flow LIMIT ?"
# Served by dibs_flows_open.
SUMMARY = f"""
SELECT count(CASE WHEN unfinished > 0 THEN 1 END), coalesce(sum(unfinished), 0), coalesce(sum(pending), 0),
       count(CASE WHEN stalled > 0 THEN 1 END), coalesce(sum(stalled), 0)
FROM dibs_flows WHERE {OPEN} AND namespace = ?
"""
HELD_UP_SUMMARY = f"SELECT count(CASE WHEN stalled = 0 THEN 1 END), coalesce(sum(jobs), 0) FROM ({HELD_UP}) AS found"
HELD_UP_CAUSES = f"""
SELECT (SELECT job FROM dibs_members AS step
        WHERE step.flow = found.flow AND state = 'dead' AND {IS_NEEDED} = 1 LIMIT 1)
FROM (SELECT flow FROM ({HELD_UP}) AS listed WHERE stalled = 0 ORDER BY flow LIMIT :most) AS found
"""
SOME_CAUSES = f"""
SELECT (SELECT cause FROM dibs_members AS step WHERE step.flow = known.flow AND cause IS NOT NULL LIMIT 1)
FROM dibs_flows AS known WHERE {OPEN} AND namespace = ? AND stalled > 0 ORDER BY flow LIMIT ?
"""
# It reads all flows.
COUNT_STEPS = "SELECT coalesce(sum(members), 0) FROM dibs_flows"

# These run once for each row.
ADD_STEP = insert_into("dibs_members", (*STEP_COLUMNS, "detail", "result"))
_SET = ", ".join(f"{name} = ?{number}" for number, name in enumerate(STEP_COLUMNS, 1) if name not in {"job", "flow"})
SET_STEP = f"UPDATE dibs_members SET {_SET} WHERE job = ?1"
SET_END = f"""
UPDATE dibs_members SET {_SET}, detail = ?{len(STEP_COLUMNS) + 1}, result = ?{len(STEP_COLUMNS) + 2} WHERE job = ?1
"""
ADD_INPUT = insert_into("dibs_inputs", INPUT_COLUMNS)
ADD_CALL = insert_into("dibs_member_calls", ("job", "call"))
SET_CALL = "UPDATE dibs_member_calls SET call = ?2 WHERE job = ?1"
COUNT_FLOW = f"""
INSERT INTO dibs_flows AS known ({", ".join(FLOW_COLUMNS)}) VALUES (?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (flow) DO UPDATE SET
    members = known.members + excluded.members, unfinished = known.unfinished + excluded.unfinished,
    pending = known.pending + excluded.pending, stalled = known.stalled + excluded.stalled,
    changed = CASE WHEN excluded.changed > known.changed THEN excluded.changed ELSE known.changed END
"""

MARK_CANCELLED = f"""
UPDATE dibs_members SET needed_cancelled = needed_cancelled | {CANCEL_MARK}
WHERE job {IDS} AND state || '' IN ('pending', 'stalled')
"""
RELEASE = f"UPDATE dibs_members SET state = 'released' WHERE job {IDS}"
DELETE_STEPS = f"DELETE FROM dibs_members WHERE job {IDS}"
DELETE_CALLS = f"DELETE FROM dibs_member_calls WHERE job {IDS}"
DELETE_INPUTS = f"DELETE FROM dibs_inputs WHERE job {IDS}"
DELETE_DEPENDENTS = f"DELETE FROM dibs_inputs WHERE input {IDS}"
DELETE_EMPTY_FLOWS = f"DELETE FROM dibs_flows WHERE flow {IDS} AND members = 0"
