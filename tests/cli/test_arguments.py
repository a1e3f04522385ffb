"""Arguments by name on the command line."""

from contextlib import closing

from dibs.model.headers import TAGS
from tests.support.searching import jobs
from tests.support.waiting import job


def test_a_job_is_listed_found_and_cancelled_by_its_argument(shell):
    with closing(shell.open()) as app:
        app.broker.send([job("default", id=f"j{n}", task="tasks.add", body=b'{"args":[%d,1]}' % n) for n in (7, 8)])
    assert "Pass it with --app" in shell.ok("jobs", "left=7").err
    shell.env["DIBS_APP"] = "tasks"

    listed = shell.ok("jobs", "left=7")
    page = shell.ok("job", "j7").out
    shell.ok("cancel", "left=7", "--yes")

    assert ("left=7 right=1" in listed.out, "j8" in listed.out) == (True, False)
    assert "the arguments of the newest 2 jobs" in listed.err
    assert page.endswith("arguments:\n  left: 7\n  right: 1\n")
    assert jobs(shell, "--state", "cancelled") == {"j7"}


def test_a_cancel_by_tag_spares_an_unknown_task_that_has_such_a_keyword(shell):
    body = b'{"kwargs":{"order_id":7}}'
    with closing(shell.open()) as app:
        tagged = job("default", id="remind", task="remind", body=body, headers={TAGS: {"order_id": "7"}})
        app.broker.send([tagged, job("default", id="refund", task="refund", body=body)])

    ran = shell.ok("cancel", "order_id=7", "--yes")

    assert jobs(shell, "--state", "cancelled") == {"remind"}
    assert "Jobs of refund have such an argument, but not the tag" in ran.err
    shell.ok("cancel", "order_id=7", "--task", "refund", "--yes")
    assert jobs(shell, "--state", "cancelled") == {"remind", "refund"}


def test_a_cancel_by_a_name_that_is_no_tag_takes_the_keywords_of_unknown_tasks(shell):
    with closing(shell.open()) as app:
        app.broker.send([job("default", id="refund", task="refund", body=b'{"kwargs":{"order_id":7}}')])

    shell.ok("cancel", "order_id=7", "--yes")

    assert jobs(shell, "--state", "cancelled") == {"refund"}


def test_dead_letters_show_their_arguments_but_are_dropped_by_tag_only(shell):
    shell.make_dead("boom")

    shell.dibs("dead", "drop", "text=boom", "--yes", DIBS_APP="tasks")

    assert shell.ok("dead", "list", "fragile", DIBS_APP="tasks").out.endswith('\n  text="boom"\n')
