"""One line per job, and a summary when there are too many."""

import logging

from dibs import Done, Message
from dibs.outcome import Run
from dibs.worker.supervisor.monitoring.worker_log import Activity


def test_a_flood_is_summarised_and_lines_return_after_it(caplog):
    caplog.set_level(logging.INFO)
    activity, message = Activity(), Message(body=b"secret", queue="q", id="1\n", task="t")
    line = r"job done job=1\n task=t queue=q attempt=1 duration=0.250s"

    for now in [10.0] * 100 + [12.0] * 50:
        activity.add(message, Done(run=Run(0, 250)), now)
    activity.tick(13.0 + activity.timeout(13.0))
    activity.add(message, Done(run=Run(0, 250)), 20.0)

    assert caplog.messages == [
        *[line] * 20,
        "jobs done count=80 busiest=t:80",
        "jobs done count=50 busiest=t:50",
        line,
    ]
    assert activity.timeout(20.0) is None
