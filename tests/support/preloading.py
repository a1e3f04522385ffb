"""An app whose source a test writes, for workers with `--preload`."""

import os
import textwrap
from contextlib import closing
from pathlib import Path

from dibs import Dibs
from tests.support.evidence import events
from tests.support.waiting import until
from tests.support.workers import ROOT, Worker

HEAD = """\
import os, sys
from dibs import Dibs
from tests.support.evidence import record

app = Dibs(namespace=os.environ["NAMESPACE"])

def note(kind, value=""):
    record("evidence.tsv", kind, str(value))

note("import")
app.on_start(lambda: note("on_start"))
app.on_stop(lambda: note("on_stop"))

@app.task(name="job")
def job() -> None:
    note("job", look())

def look():
    return "old"
"""


class Shop:
    """An app in a folder of its own, whose job records what `look` returns."""

    def __init__(self, folder: Path, source: str = "", url: str | None = None) -> None:
        self.folder = folder
        self.url = url or f"sqlite:///{folder}/queue.db"
        self.namespace = f"t{os.urandom(6).hex()}"
        self.write(source)

    def write(self, source: str) -> None:
        (self.folder / "draft").write_text(HEAD + textwrap.dedent(source))
        (self.folder / "draft").replace(self.folder / "shop.py")

    def worker(self, *arguments: str) -> Worker:
        env = {"DIBS_URL": self.url, "PYTHONPATH": f"{ROOT / 'src'}:{ROOT}", "PYTHONDONTWRITEBYTECODE": "1"}
        env["NAMESPACE"] = self.namespace
        return Worker("shop:app", *arguments, directory=self.folder / "logs", env=env, cwd=self.folder)

    def enqueue(self, count: int = 1) -> None:
        with closing(Dibs(self.url, namespace=self.namespace)) as app:
            job = app.task(name="job")(lambda: None)
            app.enqueue_many([job.prepare() for _ in range(count)])

    def events(self, kind: str):
        return events(self.folder / "evidence.tsv", kind)

    def wait_for(self, kind: str, count: int):
        until(lambda: len(self.events(kind)) >= count)
        return self.events(kind)
