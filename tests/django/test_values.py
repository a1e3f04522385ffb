"""What a view passes arrives as the view saw it, or the message names a conversion that works."""

import json

PROGRAM = """
    import asyncio, json, pathlib, warnings
    from django import forms
    from shop.models import Order
    from django.core.paginator import Paginator
    from django.db import models
    from django.db.models.fields.files import FieldFile
    from django.test import RequestFactory
    from django.utils import translation
    from django.utils.functional import SimpleLazyObject, lazy
    from dibs import BadArguments, Dibs

    class Size(models.TextChoices):
        SMALL = "s", translation.gettext_lazy("Small")

    class Form(forms.Form):
        name = forms.CharField()

    call_command("migrate", run_syncdb=True, verbosity=0)
    warnings.simplefilter("error", UserWarning)
    other = Dibs("memory://")
    echo = other.task(name="echo")(lambda value: value)
    request, form, rows = RequestFactory().post("/", {"name": "a"}), Form({"name": "a"}), Order.objects.all()
    form.is_valid()
"""


def shown(project, code):
    return json.loads(project.shell(code))


def test_a_lazy_text_arrives_in_the_language_of_the_view(project):
    found = shown(
        project,
        f"""{PROGRAM}
    text = translation.gettext_lazy("This field is required.")
    with translation.override("de"):
        jobs = [echo.enqueue(text), echo.enqueue({{text: [Size.SMALL.label]}})]
        twice = asyncio.run(double.aenqueue(text))
        other.queue("plain")
        other.send("plain", text)
        seen = str(text)
    bodies = []
    other.consumer("plain")(lambda message: bodies.append(message.body.decode()))
    other.drain()
    app.drain()
    print(json.dumps([seen, *bodies, *(job.result() for job in [*jobs, twice])]))
    """,
    )

    seen = found[0]
    assert seen.startswith("Dieses Feld")
    assert found == [seen, seen, seen, {seen: ["Small"]}, seen * 2]


def test_every_other_value_names_a_conversion_that_works(project):
    found = shown(
        project,
        f"""{PROGRAM}
    wrong = []
    for value, advice, convert in [
        (rows.values_list("pk", flat=True), "values_list() with list()", list),
        (rows, "list(rows.values_list('pk', flat=True))", lambda rows: list(rows.values_list("pk", flat=True))),
        (Paginator([1], 1).page(1), "with list()", list),
        (request.headers, "with dict()", dict),
        (request, "the values that the task needs", lambda request: request.path),
        (request.POST, "dict(data.lists())", lambda data: dict(data.lists())),
        (form, "its cleaned_data", lambda form: form.cleaned_data),
        (form["name"], "its value()", lambda field: field.value()),
        (Form({{}}).errors, ".get_json_data()", lambda errors: errors.get_json_data()),
        (FieldFile(None, models.FileField(), "a.txt"), "its name", lambda file: file.name),
        (SimpleLazyObject(lambda: "token"), "with str()", str),
        (lazy(list, list)(), "list()", list),
        (translation.ngettext_lazy("%(n)d day", "%(n)d days", "n"), "with %", lambda text: text % {{"n": 2}}),
        (echo.enqueue(1), "Use its .id", lambda job: job.id),
    ]:
        try:
            wrong.append(f"{{advice}}: accepted {{echo.enqueue(value)}}")
        except (BadArguments, UserWarning) as error:
            wrong += [] if advice in str(error) else [str(error)]
        echo.enqueue(convert(value))
    try:  # an app that is not Django's encodes the call in a thread without the view's language
        wrong.append(repr(asyncio.run(echo.aenqueue(Size.SMALL.label))))
    except BadArguments as error:
        assert "with str()" in str(error)
    print(json.dumps(wrong))
    """,
    )

    assert found == []
