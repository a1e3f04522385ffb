"""`--exclude-queue`: which queues a worker consumes, and which names it refuses."""

import re
from contextlib import closing

import pytest

from dibs.brokers.contract import Queue
from dibs.brokers.url import read
from dibs.errors import UnknownQueue
from dibs.worker.frames import Ready
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.consuming import consume


@pytest.fixture
def consumed_without(tmp_path):
    url = f"sqlite:///{tmp_path}/dibs.db"
    declared = [Queue(name=name) for name in ("video", "default", "export-*", "export-pdf")]
    ready = Ready(url=url, namespace="", may_declare=True, queues=declared, tasks=[])

    def start(*excluded):
        broker, consumer, queues = consume(read(url), ready, WorkerOptions(app="shop:app", excluded_queues=excluded))
        with closing(broker), closing(consumer):
            return queues

    return start


def test_all_other_queues_are_consumed(consumed_without):
    assert consumed_without("video") == ("default", "export-pdf")
    assert consumed_without("video", "export-pdf", "video") == ("default",)


@pytest.mark.parametrize(
    ("excluded", "cause"),
    [
        (
            ["video", "vidoe"],
            "'vidoe': The app declares no queue of that name. You can exclude: default, export-pdf, v",
        ),
        ([""], "'': The app declares no queue"),
        (["video,default"], "its own --exclude-queue"),
        (["vid*"], "its own --exclude-queue"),
        (["export-*"], "only -q selects it. You can exclude: default, export-pdf, video."),
        (["export-7"], "only -q selects it"),
        (["video", "default", "export-pdf"], "leaves no queue to consume"),
    ],
    ids=str,
)
def test_a_wrong_exclusion_is_refused_with_its_cause(consumed_without, excluded, cause):
    with pytest.raises(UnknownQueue, match=re.escape(cause)):
        consumed_without(*excluded)
