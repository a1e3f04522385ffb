"""Flows as `dibs job` and `dibs jobs` show them."""

import json
import re
from contextlib import closing

from dibs import Ended
from tests.conformance.flowing import Mill


def report(value, ends: list[Ended[int]], text): ...


def test_a_pending_job_shows_its_progress_and_its_inputs(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        calls = [mill.number.prepare(value) for value in range(22)]
        job = mill.total.enqueue([call.output for call in calls])

    page, member = shell.ok("job", job.id).out, shell.ok("job", calls[0].id, "--json").json()

    assert "status:     pending\n" in page
    assert "progress:   0 of 22 (0%)" in page
    assert "waits for:\n  number: 22 enqueued\n  ready " in page
    assert "\n  and 2 more\n" in page
    assert member["flow"]["needed_by"]["first"] == [{"id": job.id, "task": "total", "status": "pending"}]
    assert [each["id"] for each in shell.ok("jobs", "--state", "pending", "--json").json()["jobs"]] == [job.id]


def test_the_arguments_of_a_pending_job_name_its_inputs(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        first, second = mill.number.using(id='a"\\1').prepare(1), mill.number.prepare(2)
        job = app.task(name="report")(report).enqueue(first.output, [second.ended], "dibs-input:x:output:0")

    arguments = re.split(r"\n  \d: ", shell.ok("job", job.id).out.partition("\narguments:")[2])[1:]

    shown = [f"<output of {first.id}>", [f"<end of {second.id}>"], "dibs-input:x:output:0"]
    assert list(map(json.loads, arguments)) == shown


def test_a_stalled_job_names_its_cause_and_a_command_that_continues_the_flow(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        mill.broken.add(2)
        broken = mill.number.prepare(2)
        job = mill.total.enqueue([mill.total.prepare([broken.output]).output])
        mill.drain("dead", job)
        mill.broken.clear()

        page = shell.ok("job", job.id).out
        shell.paste(page.partition("To continue the flow: ")[2].partition("\n")[0])

        assert f"cause:\n  {broken.id}  number  buried: Bury: 2 is broken\n" in page
        assert mill.result(job) == 2
