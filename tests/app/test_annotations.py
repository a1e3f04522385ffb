"""Annotations that are abstract, wrong or unusable."""

import datetime as dt
import subprocess
import sys
import typing
import warnings
from collections import deque
from collections.abc import Container, Iterable, Iterator, Reversible, Sized
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal

import pytest

from dibs import BadArguments, BadOption, Checkpoint, Dibs

DAY = dt.date(2030, 1, 1)


class Feed:
    pass


@dataclass
class Days:
    all: Iterable[dt.date]


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as app:
        yield app


def echo(app, hint, seen=None, **options):
    def function(value):
        seen.append(value)
        return value

    function.__annotations__ = {"value": hint, "return": hint}
    return app.task(name="echo", retries=0, **options)(function)


@pytest.mark.parametrize(
    ("hint", "sent", "received"),
    [
        (Iterable[dt.date], (DAY,), (DAY,)),
        (typing.Iterable[int], range(2), [0, 1]),
        (Iterable, {"a": 1}.keys(), ["a"]),
        (Iterable[tuple[str, int]], {"a": 1}.items(), [("a", 1)]),
        (Container[int], {1}, {1}),
        (Reversible[int] | None, [1], [1]),
        (Sized, deque([1]), deque([1])),
        (str | Iterable[str], "ab", "ab"),
        (dict[str, Iterable[dt.date]], {"a": [DAY]}, {"a": [DAY]}),
        (Days, Days([DAY]), Days([DAY])),
    ],
)
def test_an_abstract_collection_arrives_as_it_is_or_else_as_a_list(app, hint, sent, received):
    task = echo(app, hint, seen := [])

    job = task.enqueue(sent)
    app.drain()

    assert seen == [received] == [job.result(timeout=0)]
    assert list(task.signature.find_bad_annotations()) == []


@pytest.mark.parametrize(
    ("sent", "text"), [(["a"], "Expected `int`"), (iter([1]), r"with list\(\)"), (range(10**30), "type range")]
)
def test_an_abstract_collection_is_checked(app, sent, text):
    with pytest.raises(BadArguments, match=text):
        echo(app, Iterable[int]).enqueue(sent)


@pytest.mark.parametrize(
    ("hint", "sent", "received", "text"),
    [
        (str, 7, 7, "Expected `str`, got `int`"),
        (Feed, "secret", "secret", "type Feed has no JSON form"),
        (list, None, None, "Expected `array`, got `null`"),
        (list[str], ("secret", 1), ("secret", 1), "Expected `str`, got `int`. It is at value[1]"),
        (int, {"secret": "a"}, {"secret": "a"}, "Expected `int`, got `object`"),
    ],
)
def test_a_misfit_is_passed_on_with_one_warning(app, caplog, hint, sent, received, text):
    task = echo(app, hint, seen := [], annotations="warn", tags="value" if hint is str else ())

    with warnings.catch_warnings(record=True, action="always") as warned:
        jobs = [task.enqueue(sent), task.enqueue(value=sent), task.using(after=task.prepare(sent)).enqueue(sent)]
        app.drain()

    (warning,) = warned
    assert str(warning.message).startswith("Parameter 'value' of task echo: ")
    assert (text in str(warning.message), "secret" in str(warning.message)) == (True, False)
    assert (warning.filename, len(caplog.messages)) == (__file__, 0)
    assert (seen, [job.result(timeout=0) for job in jobs]) == ([received] * 4, [received] * 3)


@dataclass
class Letter:
    copies_to: list = None
    path: str = ""

    def __post_init__(self):
        if self.path:
            raise FileNotFoundError(self.path)


@pytest.mark.parametrize(
    ("hint", "sent", "is_private", "cause"),
    [
        (Letter, Letter(), False, "Expected `array`, got `null`"),
        (list[Letter], [Letter()], True, "does not fit"),
        (Letter, {"copies_to": [], "path": "hunter2"}, False, "hunter2"),
        (Letter, {"copies_to": [], "path": "hunter2"}, True, "does not fit"),
        (list[typing.Literal["a"]], ["hunter2"], True, "does not fit"),
    ],
)
def test_the_warning_for_a_misfit_names_the_cause_unless_the_task_is_private(
    app, caplog, hint, sent, is_private, cause
):
    with pytest.warns(UserWarning, match="Parameter 'value'") as caught:
        job = echo(app, hint, [], annotations="warn", private=is_private).prepare(sent)
    echo(Dibs("memory://"), hint, annotations="warn", private=is_private).signature.decode(job.message.body)

    texts = [str(caught[0].message), *caplog.messages]
    assert [(cause in text, "hunter2" in text) for text in texts] == [(True, cause == "hunter2")] * 2


def test_a_parameter_with_a_default_gets_a_hint_for_one_that_is_never_sent(app):
    def index(wrap: typing.Callable = iter): ...

    assert "If only direct calls pass it" in app.task(name="index")(index).signature.find_bad_annotations()[0].fix


def test_a_misfit_is_named_by_the_type_that_was_sent(app):
    with warnings.catch_warnings(record=True, action="always") as warned:
        echo(app, float, annotations="warn").enqueue(Decimal("1.5"))

    assert "The value has type Decimal" in str(warned[-1].message)


def test_the_other_arguments_are_still_restored_beside_annotations_that_do_not_work(app):
    @app.task(name="mixed", annotations="warn")
    def mixed(day: "dt.date", user: "User", either: list | set) -> "User":  # noqa: F821
        return [day.year, user, either]

    job = mixed.enqueue(DAY, 7, [1])
    app.drain()

    assert job.result(timeout=0) == [2030, 7, [1]]
    assert [found.what.split("'")[1] for found in mixed.signature.find_bad_annotations()] == ["user"]


def test_a_checkpoint_and_the_parameters_are_enforced_in_any_case(app):
    @app.task(name="count", annotations="warn", retries=0)
    def count(*, last: Checkpoint[int] = Checkpoint(0)):
        last.save("one")

    with pytest.raises(BadArguments, match="Expected `int`"):
        count.signature.place_of("last").write_item("one")
    with pytest.raises(BadArguments, match="does not accept"):
        count.enqueue(1)


@pytest.mark.parametrize("option", ["annotations", "on_crash", "on_lost"])
def test_an_unknown_choice_is_refused(option):
    with pytest.raises(BadOption, match=f"{option}='off': must be"):
        Dibs("memory://", defaults={option: "off"})


@pytest.mark.parametrize("hint", [Feed, list[Feed] | None, Iterable[Feed], Iterator[int], list | Feed, "User"])
def test_an_annotation_that_cannot_work_is_found_without_a_call(app, hint):
    (found,) = echo(app, hint).signature.find_bad_annotations()

    assert ("'value'" in found.what, "task echo" in found.what) == (True, True)


SHOP = """
from dibs import Dibs

app = Dibs("sqlite:///shop.db")

class Feed: ...

@app.task
def refill(feed_key: Feed) -> None: ...

@app.task(annotations="warn")
def load(source_id: str) -> None:
    print("loaded", source_id + 1)
"""


def test_the_worker_and_the_doctor_name_the_parameters(tmp_path):
    def run(*words):
        ran = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True, check=True)
        return ran.stdout + ran.stderr

    (tmp_path / "shop.py").write_text(SHOP)
    run("-c", "import shop; shop.load.enqueue(1); shop.load.enqueue(2)")

    worker = run("-W", "error", "-m", "dibs", "worker", "shop:app", "-p", "1", "--burst")
    doctor = run("-m", "dibs", "doctor", "--app", "shop:app")

    assert (worker.count("'feed_key' of task shop.refill"), worker.count("'source_id' of task shop.load")) == (1, 1)
    assert ("loaded 2" in worker, "loaded 3" in worker) == (True, True)
    assert ("'feed_key' of task shop.refill" in doctor, "[bad-annotation]" in doctor) == (True, True)


def test_a_drain_does_not_settle_the_annotation_of_a_unique_task_before_its_name_exists():
    names = {}
    exec("def weekday(day: 'Day'): return day.weekday()", names)
    with closing(Dibs("memory://")) as app:
        task = app.task(name="weekday", unique=True, annotations="warn")(names["weekday"])
        app.drain()
        names["Day"] = dt.date

        job = task.enqueue(dt.date(2027, 1, 1))
        app.drain()

        assert job.result(0) == 4
