"""Streams in a sandbox."""

import pytest

from dibs import Checkpoint, ResultPending
from dibs.testing import Sandbox, broker
from tests.support.streams import WORDS, read


def test_interrupted_runs_write_each_item_once(app):
    @app.task(name="count")
    def count(*, last: Checkpoint[int] = Checkpoint(0)):
        for number in range(last.value + 1, 4):
            WORDS.write(str(number))
            last.save(number)

    with Sandbox() as sandbox:
        sandbox.interrupts = True
        job = count.enqueue()
        sandbox.drain()

        assert (read(job), len(job.info().runs)) == (["1", "2", "3"], 4)


def test_a_reader_of_a_job_that_nothing_runs_names_the_fix(app, monkeypatch):
    monkeypatch.setattr(broker, "_TIMEOUT", 0.0)
    say = app.task(name="say")(lambda: WORDS.write("a"))

    with Sandbox() as sandbox:
        chunks = say.enqueue().stream(WORDS)
        with pytest.raises(ResultPending, match=r"Call its drain\(\)"):
            next(chunks)
        sandbox.drain()

        assert [chunk.items for chunk in chunks] == [["a"]]
