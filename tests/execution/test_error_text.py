"""A failure keeps its cause when a task raises `Retry`, and stays in its group."""

import asyncio
import logging
import traceback
from contextlib import contextmanager

import pytest

from dibs import Bury, Dibs, Ended, JobFailed, Retry
from dibs.execution.error_text import describe, original_error
from dibs.model.error_groups import kind_of, message_of
from dibs.model.tracebacks import CLASS_LINE, error_class, gist, last_class, raised_in, without_frames
from dibs.outcome import ERROR_BYTES, clip_error
from dibs.testing import Sandbox

CLOSED = "ConnectionError: closed"
#: A traceback shows this class without its module.
Scripted = type("Scripted", (Exception,), {"__module__": "__main__"})


class Busy(Retry):
    pass


def descend(error, depth):
    if not depth:
        raise error
    again(error, depth - 1)


def again(error, depth):
    descend(error, depth)


def chain(*errors, depth=0):
    """Raise each error from the one before it, and return the last."""
    cause = None
    for error in errors:
        error.__cause__ = cause
        try:
            descend(error, depth if cause is None else 0)
        except BaseException as raised:  # noqa: BLE001 -- the signals are not exceptions
            cause = raised
    return cause


@pytest.mark.parametrize(
    ("signals", "name", "said"),
    [
        ([Retry()], "ConnectionError", CLOSED),
        ([Retry("closed")], "ConnectionError", CLOSED),
        ([Retry("no bank")], "ConnectionError", f"{CLOSED} (Retry: no bank)"),
        ([Retry(), Retry()], "ConnectionError", CLOSED),
        ([KeyError(7), Retry()], "KeyError", "KeyError: 7"),
        ([Busy()], "Busy", f"Busy, from {CLOSED}"),
        ([Bury("no bank")], "Bury", "Bury: no bank"),
        ([Retry(), KeyError(7)], "KeyError", "KeyError: 7"),
    ],
)
def test_a_summary_names_the_cause_of_a_signal_also_on_a_full_disk(signals, name, said):
    text = describe(chain(ConnectionError("closed"), *signals))

    for stored in (text, without_frames(text, 200)):
        assert (raised_in(stored)[0], gist(stored)) == (name, said)
        assert str(JobFailed("Dead", id="1", reason="failed", error=stored)) == f"Dead: {said}"
        assert last_class(stored).endswith(type(signals[-1]).__name__)


def test_lists_name_the_cause_of_a_bare_bury_and_job_failed_does_not():
    text = describe(chain(ConnectionError("closed"), Retry(), Bury()))

    assert gist(text) == f"Bury, from {CLOSED}"
    assert str(JobFailed("Dead", id="1", reason="failed", error=text)) == "Dead: Bury"
    assert last_class(without_frames(text, 200)) == "dibs.outcome.Bury"


@pytest.mark.parametrize("depth", [0, 60])
@pytest.mark.parametrize(
    "make",
    [
        lambda: Scripted("closed"),
        ValueError,
        lambda: ValueError("a.secret: x\n" * ERROR_BYTES),
        lambda: ValueError(describe(chain(KeyError(1), Scripted(), Retry()))),
        lambda: ExceptionGroup("both", [chain(KeyError(1), OSError(2)), ValueError()]),
    ],
    ids=["script", "no message", "long", "quoting", "group"],
)
def test_the_class_of_any_cause_can_be_read(make, depth):
    text = describe(chain(make(), Retry(), depth=depth))

    assert error_class(text) == error_class(describe(chain(make(), depth=depth)))
    assert len(text.encode()) <= ERROR_BYTES


def test_retries_that_cause_each_other_have_no_original_error():
    first, second = Retry(), Retry("busy")
    chain(first, second)
    first.__cause__ = second

    assert gist(describe(second)) == "Retry: busy"


def test_naming_the_cause_changes_no_group_wherever_the_text_is_cut():
    for length in range(3300, 4200, 7):
        error = chain(Scripted("x" * 4000), Retry("y" * length))
        whole = "".join(traceback.format_exception(error))
        before = clip_error(whole)
        if last_class(before) != "dibs.outcome.Retry":
            before = clip_error(f"{whole.rstrip()}{CLASS_LINE}dibs.outcome.Retry\n")

        assert kind_of("charge", "failed", describe(error)) == kind_of("charge", "failed", before)


def test_a_group_is_still_that_of_the_retry():
    text = describe(chain(Scripted("closed"), Retry()))

    assert (kind_of("charge", "failed", text).exception, message_of(text)) == (
        "Retry",
        "Retry, from Scripted: closed",
    )


def explicit():
    raise Retry from ConnectionError("closed")


def implicit():
    try:
        descend(ConnectionError("closed"), 0)
    except ConnectionError:
        raise Retry  # noqa: B904 -- the case


async def coroutine():
    explicit()


def suppressed():
    try:
        implicit()
    except Retry:
        raise Retry("closed") from None


def test_a_retry_without_from_keeps_its_class_and_its_summary_names_what_it_handled():
    with pytest.raises(Retry) as raised:
        implicit()
    text = describe(raised.value)

    assert original_error(raised.value) is raised.value
    for stored in (text, without_frames(text, 200)):
        assert (error_class(stored), gist(stored)) == ("dibs.outcome.Retry", f"Retry, from {CLOSED}")


@pytest.mark.parametrize("has_hook", [False, True])
@pytest.mark.parametrize("function", [explicit, coroutine, suppressed])
def test_each_report_of_a_dead_job_names_the_original_error(function, has_hook):
    app, seen = Dibs("memory://"), []
    charge = app.task(name="charge", retries=1)(function)
    app.on_dead(name="report")(lambda dead: seen.append(dead.error_class))
    path = "dibs.outcome.Retry" if function is suppressed else "builtins.ConnectionError"

    @app.task(name="follow")
    def follow(ended: Ended[None]):
        with pytest.raises(JobFailed) as failed:
            ended.result()
        seen.append(f"{failed.value.type_name} in a flow")

    @contextmanager
    def postpone(job):
        try:
            yield
        except Retry as error:
            raise Retry("closed", delay=1) from error

    if has_hook:
        app.around(postpone)
    with Sandbox(failures="ignore") as sandbox:
        call = charge.prepare()
        follow.enqueue(call.ended)
        sandbox.advance(60)
        info = app.job(call.id).info()
        with pytest.raises(JobFailed) as failed:
            app.job(call.id).result()

    name = path.rpartition(".")[2]
    assert (failed.value.type_name, failed.value.error_class, failed.value.message) == (name, path, "closed")
    assert [each.error_class for each in (info, *info.runs)] == [path] * 3
    assert set(seen) == {path, f"{name} in a flow"}


@pytest.mark.parametrize(("signal", "shown"), [(Retry, "Scripted"), (Bury, "Bury")])
def test_the_log_of_a_private_job_has_only_a_class(caplog, signal, shown):
    app = Dibs("memory://")

    @app.task(name="charge", retries=0, private=True)
    def charge():
        raise chain(Scripted("a.secret: x\n" * ERROR_BYTES), signal("secret"), depth=60)

    with Sandbox(failures="ignore") as sandbox, caplog.at_level(logging.ERROR):
        job = charge.enqueue()
        sandbox.drain()
        with pytest.raises(JobFailed, match="its error is hidden"):
            job.result()

    assert [line.rpartition("error=")[2] for line in caplog.messages if "task=charge" in line] == [shown]
    assert "secret" not in caplog.text


def many(*members):
    return ExceptionGroup("many", members)


@pytest.mark.parametrize(
    ("errors", "said"),
    [
        ([many(chain(KeyError(7)))], "KeyError: 7, in ExceptionGroup: many (1 sub-exception)"),
        (
            [many(chain(many(chain(ConnectionError("closed\nOSError: no")), KeyError(7))), many(KeyError(7)))],
            f"KeyError: 7; {CLOSED}, in ExceptionGroup: many (2 sub-exceptions)",
        ),
        ([many(chain(OSError(1), KeyError(7)))], "KeyError: 7, in ExceptionGroup: many (1 sub-exception)"),
        (
            [many(*(chain(KeyError(7), depth=40) for _ in range(20)))],
            "KeyError: 7, in ExceptionGroup: many (20 sub-exceptions)",
        ),
        ([many(KeyError(7)), Retry()], "KeyError: 7, in ExceptionGroup: many (1 sub-exception)"),
        ([many(KeyError(7)), OSError()], "OSError, from KeyError: 7"),
        ([KeyError(7), ConnectionError("closed"), OSError(), OSError()], f"OSError, from {CLOSED}"),
        ([asyncio.CancelledError(), TimeoutError(), Scripted()], "Scripted, from TimeoutError"),
        ([KeyError(7), ConnectionError("closed")], CLOSED),
        ([ValueError("table:\n\n  | a | b |")], "ValueError: table:\n\n  | a | b |"),
        ([OSError("amqp://ann:secret@host"), KeyError()], "KeyError, from OSError: amqp://ann:***@host"),
        ([OSError("User(password=None)")], "OSError: User(password=None)"),
        ([many(OSError("password=secret"))], "OSError: password=***, in ExceptionGroup: many (1 sub-exception)"),
    ],
)
def test_a_gist_names_the_members_of_a_group_and_the_cause_of_a_bare_exception(errors, said):
    assert gist(describe(chain(*errors))) == said


@pytest.mark.parametrize("private", [False, True])
def test_the_log_names_what_except_star_leaves_unless_the_job_is_private(private, caplog):
    app = Dibs("memory://")

    @app.task(name="sync", retries=0, private=private)
    def sync():
        try:
            raise many(chain(KeyError(7)), chain(OSError("amqp://ann:secret@host")))
        except* KeyError:
            raise ValueError("no tenant") from None

    sync.enqueue()
    app.drain()

    (line,) = (record.getMessage() for record in caplog.records if record.name == "dibs.outcomes")
    said = "ValueError: no tenant; OSError: amqp://ann:***@host, in ExceptionGroup: (2 sub-exceptions)"
    assert line.partition("error=")[2].split() == ("ExceptionGroup" if private else said).split()
