"""An app with schedules for real workers."""

import os
from pathlib import Path

import dibs

app = dibs.Dibs(namespace=os.environ["DIBS_TEST_NAMESPACE"])


@app.task
def note():
    with (Path(os.environ["DIBS_TEST_FOLDER"]) / "runs").open("a") as runs:
        runs.write(f"{dibs.current_job().id}\n")


# As in "rates:5 report:60": the name and the interval in seconds of each schedule.
for _item in os.environ.get("DIBS_TEST_SCHEDULES", "").split():
    _name, _seconds = _item.split(":")
    app.schedules.declare(_name, dibs.Every(seconds=int(_seconds), catch_up="all", overlap=True), note.prepare())
