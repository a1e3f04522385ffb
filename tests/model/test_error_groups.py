"""The group of a failure, computed from the stored text of its error."""

import json
import traceback

import pytest

from dibs.model.error_groups import kind_of, message_of
from dibs.model.tracebacks import CLASS_LINE
from dibs.outcome import clip_error

SITE = "/venv/lib/python3.12/site-packages"
TASK = ("/srv/r1/shop/tasks.py", 10, "charge", "pay(order)")
PAY = ("/srv/r1/shop/billing/api.py", 20, "pay", "client.post(url)")
LIBRARY = (f"{SITE}/httpx/_client.py", 30, "post", "raise error")
STANDARD = ("/usr/lib/python3.12/socket.py", 40, "connect", "sock.connect(address)")


def text(*frames, raised="OSError: refused"):
    stack = "".join(f'  File "{file}", line {at}, in {name}\n    {line}\n    ^\n' for file, at, name, line in frames)
    return f"Traceback (most recent call last):\n{stack}{raised}\n"


def group(error, task="shop.tasks.charge", reason="failed"):
    return kind_of(task, reason, error)


def real(function, *arguments):
    try:
        function(*arguments)
    except LookupError, ExceptionGroup:
        return clip_error(traceback.format_exc())


def test_a_group_names_the_innermost_frame_of_the_application_and_keeps_its_id():
    found = group(text(TASK, PAY, LIBRARY, STANDARD, ("<string>", 1, "f", "")))

    assert found[3:] == ("OSError", "shop/billing/api.py", "pay", "client.post(url)")
    assert found.id == "16081a0aba"  # ids are stored, and used in scripts


@pytest.mark.parametrize(
    "folder", ["/srv/2026-12-24/shop", f"{SITE}/shop", r"C:\Apps\shop", r"C:\venv\Lib\site-packages\shop", "shop"]
)
def test_the_folder_the_line_number_the_message_and_the_libraries_do_not_matter(folder):
    task, pay = (f"{folder}/tasks.py", 77, *TASK[2:]), (f"{folder}/billing/api.py", 99, *PAY[2:])
    windows = (r"C:\Python312\Lib\ssl.py", 1, "read", "x")

    other = text(task, pay, LIBRARY, windows, raised='OSError: request 9\n  File "a.py", line 1, in remote\n    x()')

    assert group(other) == group(text(TASK, PAY))


def test_the_task_the_reason_the_class_and_the_line_each_make_another_group():
    kinds = [
        group(text(TASK)),
        group(text(TASK), task="shop.tasks.other"),
        group(text(TASK), reason="buried"),
        group(text(TASK, raised="KeyError: 1")),
        group(text((*TASK[:3], "refund(order)"))),
        group(None),
    ]

    assert len({kind.id for kind in kinds}) == len(kinds)


def test_an_installed_application_is_found_even_if_its_task_has_another_name():
    wrapper, task = (f"{SITE}/dibs/django/runs.py", 1, "run", "f()"), (f"{SITE}/shop/tasks.py", *TASK[1:])

    assert group(text(wrapper, task, LIBRARY), task="charge").file == "shop/tasks.py"


def test_a_retry_is_in_the_group_in_which_its_job_dies():
    crash = "Crash {} of 3. The executor died while it ran this job: signal {}."

    assert group(text(TASK), reason=None) == group(text(TASK) + "Expired 1.0 s before it could be retried.")
    assert group(crash.format(1, 9), reason=None) == group(crash.format(3, 11), reason="crashed")


def test_texts_without_a_traceback_are_grouped_by_reason():
    errors = [
        "shop.charge: bad",
        "example.com: refused",
        "",
        "Traceback (most recent call last):",
        "\0\ud800",
    ]

    assert {group(error, reason="bad-arguments") for error in errors} == {group(None, reason="bad-arguments")}
    assert group("example.com: refused") == group(None)
    assert group("dibs.outcome.JobTimeout: too long").exception == "JobTimeout"


def test_a_class_that_only_the_last_line_names_counts():
    assert group(text(TASK, raised=f"Declined: 1{CLASS_LINE}shop.Declined")).exception == "Declined"


def parse(data):
    try:
        json.loads(data)
    except ValueError as error:
        raise LookupError(data) from error


def descend(depth, message):
    if depth % 2 or depth:
        descend(depth - 1, message)
    raise KeyError(message)


def several(message):
    raise ExceptionGroup(message, [ValueError(message)])


def test_real_tracebacks_that_are_chained_clipped_or_of_groups():
    chained = {group(real(parse, data)) for data in ("{", "x" * 20_000, "a\n\nb")}
    deep = {group(real(descend, depth, message)) for depth, message in ((0, "a"), (200, "b"), (0, "c" * 20_000))}
    groups = {group(real(several, message)) for message in "ab"}

    assert [(kind.exception, kind.function) for kind in (*chained, *deep, *groups)] == [
        ("LookupError", "parse"),
        ("KeyError", "descend"),
        ("ExceptionGroup", "several"),
    ]


def test_an_example_is_short():
    assert len(message_of(text(TASK, raised="OSError: " + "x" * 5000))) == 300


def test_the_example_of_a_wrapper_names_what_it_wraps():
    def chained():
        try:
            int("x")
        except ValueError as error:
            raise LookupError from error

    def grouped():
        raise ExceptionGroup("outer", [ExceptionGroup("inner", [OSError("refused"), KeyError(1)])])

    assert message_of(real(chained)) == "LookupError, from ValueError: invalid literal for int() with base 10: 'x'"
    assert message_of(real(grouped)) == "ExceptionGroup: outer (1 sub-exception), from OSError: refused"
