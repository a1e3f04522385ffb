"""The public surface: what `dibs` exports, that each name is explained, and what importing it costs."""

import asyncio
import inspect
import pickle
import re
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

import dibs
from dibs import errors
from dibs.model.message import Delivery
from tests.interface import PUBLIC_NAMES, interface
from tools import reference

DOCS = Path(__file__).parent.parent / "docs" / "reference"
#: What a program that only imports dibs must not pay for.
LAZY = {
    "django",
    "opentelemetry",
    "pika",
    "sqlite3",
    "asyncio",
    "ssl",
    "logging",
    "multiprocessing",
    "subprocess",
    "pydantic",
    "http",
    "email",
    "pathlib",
    "urllib",
    "random",
}


def documented() -> set[str]:
    """Return the names that the pages of the reference describe."""
    text = "".join(page.read_text() for page in DOCS.glob("*.md"))
    return set(re.findall(r"^(?:## |- `)dibs\.(\w+)(?:$|`:)", text, re.MULTILINE))


def test_the_reference_lists_exactly_the_public_names() -> None:
    assert documented() == set(PUBLIC_NAMES)


def test_the_interface_is_the_listed_one() -> None:
    listed = set(Path(__file__).with_name("interface.txt").read_text().splitlines())

    found = set(interface())

    assert listed - found == set(), "Programs that were written for an earlier version need these."
    assert found - listed == set(), "If these are meant to be permanent, run: make reference"


def test_the_generated_reference_is_current() -> None:
    stale = [page.name for page, text in reference.pages().items() if page.read_text() != text]

    assert stale == [], "Run: make reference"


def test_all_lists_exactly_what_is_there_in_order() -> None:
    modules = {name for name, value in vars(dibs).items() if inspect.ismodule(value)}
    there = {name for name in dir(dibs) if not name.startswith("_")} - modules

    assert there == set(PUBLIC_NAMES)
    assert dibs.__all__ == sorted(dibs.__all__)


@pytest.mark.parametrize("name", [name for name in PUBLIC_NAMES if name != "Outcome"])  # a union of four that have
def test_a_public_name_has_a_docstring_of_its_own(name: str) -> None:
    text = getattr(dibs, name).__doc__

    assert text
    assert text.strip()


@pytest.mark.parametrize("name", [name for name in PUBLIC_NAMES if inspect.isclass(getattr(dibs, name))])
def test_public_methods_have_docstrings(name: str) -> None:
    kind = getattr(dibs, name)
    bare = [
        attribute
        for attribute, value in vars(kind).items()
        if not attribute.startswith("_")
        and (inspect.isfunction(value) or isinstance(value, property))
        and not inspect.getdoc(value)
    ]

    assert not bare


def test_a_misspelled_name_is_not_an_attribute() -> None:
    assert not hasattr(dibs, "ErrorReports")


def test_the_reports_of_operators_are_imported_at_first_use() -> None:
    code = "import sys, dibs; print(*(module in sys.modules for module in sys.argv[1:]))"
    names = "AuditRecord Control ErrorReport FlowInfo Forecast JobStack Schedules Secret Stream TaskReport step"
    modules = {getattr(dibs, name).__module__ for name in names.split()}

    ran = subprocess.run([sys.executable, "-c", code, *modules], capture_output=True, text=True, check=True)

    assert set(ran.stdout.split()) == {"False"}


@pytest.mark.parametrize("path", ["control.Control", "operations.schedules.Schedules", "schedules.rules.Cron"])
def test_a_module_that_is_imported_at_first_use_is_an_attribute_of_the_package(path: str) -> None:
    code = f"import dibs; assert dibs.{path} is dibs.{path.rpartition('.')[2]}"

    subprocess.run([sys.executable, "-c", code], check=True)


def test_every_error_stands_in_the_tree_of_the_errors_module() -> None:
    classes = {
        name for name, value in vars(errors).items() if inspect.isclass(value) and value.__module__ == errors.__name__
    }
    drawn = set(re.findall(r"[├└]── (\w+)", errors.__doc__ or "")) | {"DibsError"}

    assert classes == drawn
    assert classes <= set(PUBLIC_NAMES)
    assert all(issubclass(getattr(errors, name), dibs.DibsError) for name in classes)


def made(kind: type[dibs.DibsError]) -> dibs.DibsError:
    """Return an error of that class, as dibs raises it."""
    if issubclass(kind, errors.JobFailed):
        return kind("Job 1 is dead", id="1", reason="failed", error="ValueError: boom")
    if issubclass(kind, errors.ResultError):
        return kind("Job 1 has no result.", id="1")
    if issubclass(kind, errors.HandoverUncertain | errors.JobExists):
        return kind("Nobody knows, or somebody does.", ids=["1", "2"])
    if issubclass(kind, errors.ReceiptLost):
        return kind([Delivery(message=dibs.Message(body=b"", queue="q", id="1"), receipt=7)])
    return kind("It went wrong.")


@pytest.mark.parametrize(
    "kind", [kind for kind in vars(errors).values() if inspect.isclass(kind) and issubclass(kind, errors.DibsError)]
)
def test_an_error_comes_out_of_a_process_pool_as_it_was_raised(kind: type[dibs.DibsError]) -> None:
    error = made(kind)

    again = pickle.loads(pickle.dumps(error))

    assert type(again) is kind
    assert (str(again), again.args, vars(again)) == (str(error), error.args, vars(error))


def test_importing_dibs_imports_no_driver_and_nothing_slow() -> None:
    code = "import sys; before = set(sys.modules); import dibs; print(*sorted(set(sys.modules) - before))"

    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)

    assert set(ran.stdout.split()) & LAZY == set()


def test_an_async_twin_calls_its_method_with_all_arguments_and_is_mocked_as_async():
    control = dibs.Dibs("memory://").control

    with mock.patch.object(dibs.Control, "purge") as purge:
        asyncio.run(control.apurge(queue="mail"))

    purge.assert_called_once_with("mail", "ready")
    assert inspect.iscoroutinefunction(inspect.unwrap(dibs.Control.apurge))
    assert inspect.signature(dibs.Control.apurge) == inspect.signature(dibs.Control.purge)


def test_the_class_of_a_broker_can_be_mocked():
    broker = mock.create_autospec(type(dibs.Dibs("memory://").broker), instance=True)

    broker.send([])

    broker.send.assert_called_once_with([])
