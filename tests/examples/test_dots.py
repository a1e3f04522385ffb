"""`examples/dots.py` as its reader would use it: a killed job goes on at the dot where it stopped."""

import re
from contextlib import closing

from dibs import Dibs
from tests.docs.reader import DOCS, Reader
from tests.support.waiting import until
from tests.support.workers import ROOT, Worker


def dots(worker):
    return [int(dot) for dot in re.findall(r" dot (\d+)$", worker.log, re.MULTILINE)]


def test_a_job_that_is_killed_at_the_fifth_dot_goes_on_from_there(tmp_path):
    reader = Reader(tmp_path)
    url = reader.environment["DIBS_URL"]

    def start():
        return Worker("examples/dots.py", "-p", "1", directory=tmp_path / "logs", env={"DIBS_URL": url})

    with closing(Dibs(url)) as app, start().wait_ready() as first:
        text = "Pune" + "." * 600  # on a busy machine, eight dots could end before the kill
        job = app.job(reader.run("dibs", "enqueue", f"{ROOT}/examples/dots.py:app.work", f'"{text}"').split()[-1])
        until(lambda: job.info().checkpoints.get("done", 0) >= 4)

        first.kill()

        with start() as second:
            until(lambda: dots(second))
    assert 5 <= dots(second)[0] <= dots(first)[-1] + 1


def test_the_tutorial_shows_this_example():
    code = (ROOT / "examples/dots.py").read_text().partition('"""\n\n')[2]

    assert f"# dots.py\n{code}```" in (DOCS / "start/tutorial.md").read_text()
