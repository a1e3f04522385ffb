"""The annotations of public names resolve at run time, for `help`, `create_autospec` and FastAPI."""

import inspect
import subprocess
import sys
import typing
from importlib import import_module
from pathlib import Path
from unittest import mock

import pytest

import dibs
from tests.support.source_imports import EXTRAS

#: The modules that need no extra, and those that need one.
PLAIN = ("dibs", "dibs.testing")
WITH_EXTRAS = ("dibs.dashboard", "dibs.django", "dibs.otel", "dibs.sentry")
#: Values, which have no annotations of their own.
VALUES = {"dibs.Outcome", "dibs.django.app"}


def public(module_name):
    """Yield each public class and function of a module, and each public member of a class, with its name."""
    module = import_module(module_name)
    for name in getattr(module, "__all__", ["instrument"]):
        path = f"{module_name}.{name}"
        if path in VALUES:
            continue
        value = getattr(module, name)
        yield path, value
        for member in dir(value) if inspect.isclass(value) else ():
            found = getattr(value, member, None)
            found = found.fget if isinstance(found, property) else found
            is_public = not member.startswith("_") or member.endswith("__")
            if is_public and (inspect.isfunction(found) or inspect.ismethod(found)):
                yield f"{path}.{member}", found


def is_resolved(hint):
    if isinstance(hint, list):  # the parameters of a `Callable`
        return all(map(is_resolved, hint))
    return not isinstance(hint, typing.ForwardRef) and all(map(is_resolved, typing.get_args(hint)))


def has_signature(value):
    """Tell whether Python can give one. It cannot for a class with the constructor of `Exception` or `dict`."""
    is_builtin = inspect.isclass(value) and issubclass(value, BaseException | dict)
    return not is_builtin or inspect.isfunction(value.__init__)


def failures(module_name):
    found = []
    for path, value in public(module_name):
        try:
            if has_signature(value):
                inspect.signature(value)
            assert all(map(is_resolved, typing.get_type_hints(value).values())), path
        except (NameError, ImportError) as error:
            found.append(f"{path}: {error}")
    return found


@pytest.mark.parametrize("module", [*PLAIN, *WITH_EXTRAS])
def test_every_public_name_has_a_signature_and_type_hints(module):
    assert failures(module) == []


def test_the_annotations_need_no_extra():
    code = (
        f"import sys; sys.modules.update(dict.fromkeys({EXTRAS}))\n"
        "from tests.test_annotations import PLAIN, failures\n"
        "print(*(failure for module in PLAIN for failure in failures(module)))"
    )

    ran = subprocess.run(
        [sys.executable, "-c", code], cwd=Path(__file__).parent.parent, capture_output=True, text=True, check=False
    )

    assert (ran.stdout.strip(), ran.stderr) == ("", "")


def test_the_hint_of_a_report_that_is_imported_at_first_use_is_its_class():
    assert typing.get_type_hints(dibs.Control.audit)["return"] == list[dibs.AuditRecord]


def test_the_running_job_can_be_mocked():
    job = mock.create_autospec(dibs.CurrentJob, instance=True)

    job.progress(1, 2)

    with pytest.raises(TypeError):
        job.progress()
