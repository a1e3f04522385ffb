"""The app of `dibs chaos --limits`, with one more task, whose jobs run until the test ends them."""

import time

from dibs.tools.chaos.gated_tasks import _PER_KEY
from dibs.tools.chaos.tasks import EVENTS, PULSE, SYNC, plain_app, recorded

app = plain_app
RELEASE = EVENTS.directory.parent / "release"


@app.task(name="hold", queue=SYNC, limit=_PER_KEY)
def hold(key: int) -> None:
    with recorded():
        while not RELEASE.exists():
            time.sleep(PULSE)
