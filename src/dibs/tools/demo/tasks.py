"""The demo's app: tasks that sleep for a given time, and record their start and their end."""

import time

from dibs.app import Dibs
from dibs.checkpoint import Checkpoint
from dibs.tools.demo.history import ITEMS
from dibs.tools.harness.event_log import EventWriter

#: Prefixes every name in the broker, so that the demo does not touch other applications' data.
NAMESPACE = "dibs-demo"
QUEUE = "jobs"
#: The job whose worker is killed. It does not end before a file of this name exists beside the event logs' directory.
VICTIM, RELEASE = "J", "released"
#: Seconds between two checks for that file.
_CHECK_INTERVAL = 0.02

#: The timeout is short: a user of the demo should not wait half a minute to learn that there is no server.
app = Dibs(namespace=NAMESPACE, handover_timeout=5.0)
EVENTS = EventWriter.from_environment()


@app.on_start
def get_ready() -> None:
    """Record that an executor is about to receive jobs."""
    EVENTS.write("ready")


@app.task(queue=QUEUE, retries=0)
def work(job: str, seconds: float) -> None:
    """Sleep for `seconds`."""
    EVENTS.write("start", job)
    time.sleep(seconds)
    EVENTS.write("end", job)


@app.task(queue=QUEUE, retries=0)
def work_in_items(job: str, seconds: float, *, last: Checkpoint[int] = Checkpoint(0)) -> None:
    """Sleep for `seconds` in all, and save a checkpoint after each item."""
    EVENTS.write("start", job, detail=str(last.value))
    for item in range(last.value + 1, ITEMS + 1):
        while item == ITEMS and not EVENTS.directory.with_name(RELEASE).exists():
            time.sleep(_CHECK_INTERVAL)
        time.sleep(seconds / ITEMS)
        EVENTS.write("item", job, detail=str(item))
        last.save(item)
    EVENTS.write("end", job)
