"""The app of the main job: each dot in a message is some work. No message ends before the test allows it."""

import os
import time
from pathlib import Path

from dibs import Dibs
from tests.support.evidence import events, record

app = Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])
LOG = os.environ["DIBS_TEST_LOG"]


@app.consumer("task_queue")
def work(message):
    record(LOG, "start", message.text)
    while not events(Path(LOG), "go"):
        time.sleep(0.05)
    time.sleep(0.01 * message.text.count("."))
    record(LOG, "end", message.text)
