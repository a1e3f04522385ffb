"""Adds jobs for graphile-worker through its SQL function. The worker's files are in `graphile/`."""

import json
import os
import subprocess
from collections.abc import Sequence

import psycopg

_ADD_ONE = "SELECT id FROM graphile_worker.add_job('run', %s::json)"
_ADD = """
SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(
    SELECT ('run', call, NULL, NULL, NULL, NULL, NULL, NULL)::graphile_worker.job_spec
    FROM json_array_elements(%s::json) AS call))
"""

_connection = psycopg.connect(os.environ["BENCH_URL"], autocommit=True)
if _connection.execute("SELECT to_regproc('graphile_worker.add_jobs')").fetchone() == (None,):
    subprocess.run(
        ["graphile-worker", "-c", os.environ["BENCH_URL"], "--schema-only"], check=True, capture_output=True
    )


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Enqueue one job."""
    _connection.execute(_ADD_ONE, (json.dumps({"call": [number, seconds, padding]}),))


def enqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Enqueue many jobs at once."""
    _connection.execute(_ADD, (json.dumps([{"call": call} for call in calls]),))
