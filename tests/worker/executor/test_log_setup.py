"""A task's INFO lines reach the output and the job's log once, unless the app has chosen otherwise."""

import io
import logging
from logging import ERROR, INFO, WARNING, StreamHandler, getLogger
from logging.handlers import BufferingHandler

import flask
import pytest

from dibs.current import RUNNING
from dibs.worker.executor.log_setup import listen, mark_default_level
from tests.worker.executor.test_joblog import FakeWatch, running

BOTH, ONLY_WARNING = ["packed", "heavy"], ["heavy"]


@pytest.fixture
def run(capsys):
    """Return the last words of the printed lines and of the job's log."""

    def run(configure, in_job=lambda: None):
        root, watch = logging.root, FakeWatch()
        handlers, level, known = root.handlers, root.level, root.manager.loggerDict
        root.handlers, root.manager.loggerDict = [], {}  # only now, because pytest adds handlers after the fixtures
        root.setLevel(WARNING)
        token = RUNNING.set(running(watch))
        try:
            mark_default_level()
            configure()
            listen()
            in_job()
            getLogger("shop.sales").info("a packed")
            getLogger("shop.sales").warning("a heavy")
        finally:
            RUNNING.reset(token)
            root.handlers, root.manager.loggerDict = handlers, known
            root.setLevel(level)
        return [[line.split()[-1] for line in lines] for lines in (capsys.readouterr().err.splitlines(), watch.kept)]

    return run


def add(name, handler, level=logging.NOTSET):
    handler.setLevel(level)
    getLogger(name).addHandler(handler)


NO_CHOICE = {
    "nothing": lambda: None,
    "a library prints": lambda: add("library", StreamHandler()),
    "a library sends": lambda: add("library", BufferingHandler(9)),
    "a library logs to the root at import": lambda: logging.info("imported"),  # noqa: LOG015
    "Flask's logger is another": lambda: flask.Flask("web").logger,
    "Flask's logger is the task's": lambda: flask.Flask("shop").logger,
    "errors are sent": lambda: add("shop", BufferingHandler(9), ERROR),
    "a null handler": lambda: add("shop", logging.NullHandler()),
    "a level without a handler": lambda: logging.root.setLevel(INFO),
}


@pytest.mark.parametrize("setup", NO_CHOICE)
def test_info_lines_are_printed_and_kept_once(run, setup):
    assert run(NO_CHOICE[setup]) == [BOTH, BOTH]


@pytest.mark.parametrize("stream", [None, io.StringIO()], ids=["console", "file"])
def test_a_handler_that_a_job_adds_neither_doubles_nor_hides_a_line(run, stream):
    assert run(lambda: None, lambda: add("shop", StreamHandler(stream))) == [BOTH, BOTH]


@pytest.mark.parametrize(
    ("configure", "printed", "kept"),
    [
        (lambda: logging.basicConfig(level=WARNING), ONLY_WARNING, ONLY_WARNING),
        (lambda: logging.root.setLevel(WARNING), ONLY_WARNING, ONLY_WARNING),
        (lambda: getLogger("shop").setLevel(WARNING), ONLY_WARNING, ONLY_WARNING),
        (lambda: add("shop", StreamHandler(), WARNING), ONLY_WARNING, BOTH),
        (lambda: add("shop", StreamHandler(io.StringIO())), [], BOTH),
        (lambda: add("", logging.NullHandler()), [], BOTH),
    ],
)
def test_a_level_or_a_destination_of_the_app_is_obeyed(run, configure, printed, kept):
    assert run(configure) == [printed, kept]


@pytest.mark.parametrize("name", ["", "shop"])
def test_a_handler_without_a_level_sends_no_info_line_away(run, name):
    mail = BufferingHandler(9)

    run(lambda: add(name, mail))

    assert [record.levelno for record in mail.buffer] == [WARNING]
