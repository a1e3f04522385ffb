"""A task's INFO lines reach the output and the job's log once. Those of a library need a level of the app."""

import functools
import io
import logging
import sys
import types
from contextlib import closing
from logging import ERROR, INFO, WARNING, StreamHandler, getLogger
from logging.handlers import BufferingHandler, RotatingFileHandler, WatchedFileHandler

import flask
import httpx
import pytest

from dibs import Dibs
from dibs.current import RUNNING
from dibs.worker.executor.logs.log_setup import listen, mark_default_level
from dibs.worker.executor.own_code import OwnCode
from tests.support.running import FakeWatch, running

BOTH, ONLY_WARNING = ["packed", "heavy"], ["heavy"]


@pytest.fixture
def run(capsys, monkeypatch):
    """Return the last words of the printed lines and of the job's log."""
    monkeypatch.setattr(logging.Logger, "callHandlers", logging.Logger.callHandlers)

    def run(configure, in_job=lambda: None):
        root, watch = logging.root, FakeWatch()
        handlers, level, known = root.handlers, root.level, root.manager.loggerDict
        root.handlers, root.manager.loggerDict = [], {}  # only now, because pytest adds handlers after the fixtures
        root.setLevel(WARNING)
        token = RUNNING.set(running(watch))
        try:
            mark_default_level()
            configure()
            own = OwnCode(Dibs("memory://"))
            own.add("shop")
            listen(own, lambda _, name: run.withheld.append(name))
            in_job()
            getLogger("shop.sales").info("a packed")
            getLogger("shop.sales").warning("a heavy")
        finally:
            RUNNING.reset(token)
            root.handlers, root.manager.loggerDict = handlers, known
            root.setLevel(level)
        return [[line.split()[-1] for line in lines] for lines in (capsys.readouterr().err.splitlines(), watch.kept)]

    run.withheld = []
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


class Forwarding(StreamHandler):
    """Prints each line, and also sends it away."""

    def __init__(self, stream=None):
        super().__init__(stream)
        self.buffer = []

    def emit(self, record):
        self.buffer.append(record)
        super().emit(record)


@pytest.mark.parametrize("name", ["", "shop"])
@pytest.mark.parametrize(
    ("make", "lines"),
    [
        (lambda: BufferingHandler(9), [[], BOTH]),
        (lambda: Forwarding(io.StringIO()), [[], ONLY_WARNING]),
        (Forwarding, [ONLY_WARNING, ONLY_WARNING]),
    ],
    ids=["mail", "file", "console"],
)
def test_a_handler_without_a_level_gets_no_info_line(run, name, make, lines):
    handler = make()

    printed, kept = run(lambda: add(name, handler))

    assert [record.levelno for record in handler.buffer] == [WARNING]
    assert [printed, kept] == lines
    assert run.withheld == [type(handler).__name__]


@pytest.mark.parametrize(("level", "lines"), [(logging.NOTSET, ONLY_WARNING), (INFO, ["***", "heavy"])])
def test_a_token_that_a_handlers_own_emit_hides_is_neither_printed_nor_stored(run, level, lines):
    class Hiding(StreamHandler):
        @functools.wraps(StreamHandler.emit)
        def emit(self, record):
            record.msg = record.msg.replace("packed", "***")
            super().emit(record)

    printed, kept = run(lambda: (add("shop", Hiding(), level), add("", StreamHandler())))

    assert printed[::2] == printed[1::2] == kept == lines
    assert run.withheld == ([] if level else ["Hiding"])


@pytest.mark.parametrize("make", [logging.FileHandler, RotatingFileHandler, WatchedFileHandler])
def test_a_console_like_that_of_rich_and_a_standard_file_withhold_no_line(run, tmp_path, make):
    console, file = BufferingHandler(9), make(tmp_path / "log")
    console.console = types.SimpleNamespace(file=sys.stdout)

    with closing(file):
        assert run(lambda: (add("", console), add("", file))) == [["packed"], BOTH]


def test_an_info_line_is_printed_in_the_format_of_the_console(run):
    def configure():
        logging.basicConfig(format="%(message)s!%(shop)s")
        logging.root.handlers[0].addFilter(lambda record: vars(record).update(shop=7) is None)

    assert run(configure)[0] == ["packed!7", "heavy!7"]


def test_a_console_handler_that_hides_a_secret_also_hides_it_in_an_info_line(run):
    class Hiding(StreamHandler):
        def format(self, record):
            return super().format(record).replace("packed", "***")

    assert run(lambda: add("", Hiding()))[0] == ["***", "heavy"]


def test_a_handler_gets_info_lines_by_its_own_level_and_if_the_app_relays_them(run):
    asking, silent = BufferingHandler(9), BufferingHandler(9)
    relayed = logging.makeLogRecord({"name": "shop", "levelno": INFO, "msg": "relayed"})

    run(lambda: (add("", asking, INFO), add("", silent)), lambda: getLogger("shop").handle(relayed))

    assert [record.msg for record in asking.buffer] == ["relayed", "a packed", "a heavy"]
    assert [record.msg for record in silent.buffer] == ["relayed", "a heavy"]


def log_in(file, name="library"):
    return lambda: exec(compile(f"getLogger({name!r}).info('a token')", str(file), "exec"))


@pytest.mark.parametrize(
    ("configure", "is_printed", "is_kept"),
    [
        (lambda: None, True, False),
        (lambda: add("django", StreamHandler()), False, False),
        (logging.basicConfig, False, False),
        (lambda: logging.basicConfig(level=INFO), True, True),
        (lambda: getLogger("library").setLevel(INFO), True, True),
    ],
)
def test_an_info_line_of_a_library_is_kept_only_with_a_level(run, configure, is_printed, is_kept):
    printed, kept = run(configure, log_in(httpx.__file__))

    assert (printed, kept) == (["token"] * is_printed + BOTH, ["token"] * is_kept + BOTH)


@pytest.mark.parametrize(
    ("file", "name", "is_own"),
    [
        ("/srv/common/mail.py", "audit", True),
        ("/env/site-packages/shop/mail.py", "audit", True),
        ("/env/site-packages/shop.py", "", True),
        ("/env/site-packages/tenacity/before.py", "shop.mail", True),
        ("/env/site-packages/httpx/_client.py", "", False),
        ("/usr/lib/python3/dist-packages/httpx/_client.py", "httpx", False),
        (logging.handlers.__file__, "asyncio", False),
    ],
)
def test_a_line_is_the_apps_own_by_its_file_or_its_logger(run, file, name, is_own):
    assert run(logging.basicConfig, log_in(file, name)) == [["token"] * is_own + BOTH] * 2


@pytest.mark.parametrize(("package", "is_own"), [("billing", True), ("httpx", False)])
def test_a_package_that_is_installed_with_the_tasks_is_the_apps_own(run, tmp_path, monkeypatch, package, is_own):
    (about := tmp_path / "project-1.0.dist-info").mkdir()
    (about / "METADATA").write_text("Name: project\n")
    (about / "top_level.txt").write_text("shop\nbilling\n")
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    monkeypatch.setitem(sys.modules, "shop", types.SimpleNamespace(__file__=str(tmp_path / "shop/__init__.py")))

    assert run(logging.basicConfig, log_in(tmp_path / package / "calls.py")) == [["token"] * is_own + BOTH] * 2


def test_a_folder_that_pip_has_filled_has_libraries(run, tmp_path, monkeypatch):
    (tmp_path / "httpx-1.0.dist-info").mkdir()
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])

    assert run(logging.basicConfig, log_in(tmp_path / "httpx/_client.py")) == [BOTH, BOTH]
