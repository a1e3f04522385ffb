"""`dibs flows`."""

import re
from contextlib import closing

from dibs import Dibs
from tests.conformance.flowing import Mill


def test_a_stalled_flow_is_listed_and_shown_with_a_command_that_continues_it(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        mill.broken.add(1)
        job = mill.tree.enqueue(1)
        mill.drain("dead", job)
        mill.broken.clear()

        listed, page = shell.ok("flows").out, shell.ok("flows", job.id).out
        whole = shell.ok("flows", job.id, "--json").json()
        shell.paste(page.partition("To replay it: ")[2].partition("\n")[0])

        assert mill.result(job) == 21
    assert re.search(rf"{job.id} +tree +stalled .* 2 of 7 +1 dead, 4 stalled", listed)
    assert re.sub(r"( +(-|[0-9.]+ s)){2} ", ":", page.split("\n\n")[1]).splitlines()[1:] == [
        "tree: 1 stalled",
        "├─ number: 1 done; from a fan-out",
        "└─ tree: 1 stalled; from a fan-out",
        "   └─ number: 1 done, 1 dead; from a fan-out",
        "      └─ total: 1 stalled",
        "         └─ total: 1 stalled; also after number at step 2",
    ]
    assert "1 is broken" in page
    assert whole["boxes"][3]["ids"]["dead"] == [whole["causes"][0]["id"]]


def test_only_a_command_without_an_app_lists_the_flows_of_other_namespaces(shell):
    with closing(shell.open()) as app, closing(Dibs(app.url, namespace="other")) as other:
        Mill(app).number.enqueue(1)
        mill = Mill(other)
        job = mill.total.enqueue([mill.number.prepare(1).output])

        assert app.control.flows() == []
        assert [flow["id"] for flow in shell.ok("flows", "--json", DIBS_APP=None).json()] == [job.id]


def test_an_empty_list_names_the_broker(shell):
    with closing(shell.open()) as app:
        Mill(app).number.enqueue(1)

    answer = shell.ok("flows")

    assert answer.out == "no flows\n"
    assert "The broker is " in answer.err
