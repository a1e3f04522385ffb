"""An upload or a form that is passed to a task gets advice that works."""

import io

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.utils.datastructures import MultiValueDict
from starlette.datastructures import UploadFile
from werkzeug.datastructures import FileStorage, ImmutableMultiDict

from dibs import BadArguments, Dibs, JobFailed


def task_for(annotation):
    def store(value: annotation): ...

    return Dibs("memory://").task(name="store")(store)


@pytest.mark.parametrize("wrap", [lambda file: file, FileStorage, UploadFile, lambda _: SimpleUploadedFile("a", b"")])
def test_a_file_must_be_saved_first(wrap):
    with pytest.raises(BadArguments, match=r"Save a file or an upload .* pass its location"):
        task_for(object).prepare(wrap(io.BytesIO()))


@pytest.mark.parametrize(("kind", "method"), [(ImmutableMultiDict, "to_dict"), (MultiValueDict, "dict")])
def test_a_form_names_the_method_that_converts_it(kind, method):
    form, advice = kind({"size": ["M"]}), rf"convert it with \.{method}\(\)"

    for annotation in (dict, dict[str, str]):
        with pytest.raises(BadArguments, match=advice):
            task_for(annotation).prepare(form)
    assert b'{"size":"M"}' in task_for(dict[str, str]).prepare(getattr(form, method)()).message.body


def test_a_task_that_returns_a_job_is_told_what_to_return():
    app = Dibs("memory://")
    inner = app.task(name="inner")(lambda: 1)
    job = app.task(name="outer")(lambda: {"next": inner.enqueue()}).enqueue()
    app.drain()

    with pytest.raises(JobFailed, match=r"type Job has .* its \.id.*prepare\(\.\.\.\)\.output.* result\['next'\]\."):
        job.result(timeout=0)
