"""The steps in `dibs job`, and `dibs dead replay --forget-step`."""

import re
from contextlib import closing

from tests.support.steps import CALLS, paid
from tests.support.streams import run


def test_a_job_shows_its_steps_and_a_replay_forgets_the_named_one_in_any_queue(shell):
    CALLS.clear()
    with closing(shell.open()) as app:
        job = run(app, lambda: {"a2": "valid"}[paid("a")])
        run(app, lambda: 1 / 0, queue="other")
        shown, whole = shell.ok("job", job.id).out, shell.ok("job", job.id, "--json").json()
        mistyped = shell.refused("dead", "replay", "--all", "--yes", "--forget-step", "pay")

        replayed = shell.ok("dead", "replay", "--all", "--yes", "--forget-step", "paid")
        app.drain()

        assert re.search(r"\nsteps:\n  \d{4}-.* 4 bytes  paid\n", shown)
        assert [(each["name"], each["result_bytes"], each["ended"][:2]) for each in whole["steps"]] == [
            ("paid", 4, "20")
        ]
        assert "Their steps: paid." in mistyped
        assert (replayed.out, job.result(0)) == ("replayed 2\n", "valid")
