"""A task that returns the outputs of prepared calls."""

import dataclasses
import datetime as dt
import functools
from contextlib import closing, contextmanager
from contextvars import ContextVar

import pytest
from msgspec.structs import replace

from dibs import (
    BadOption,
    Cancelled,
    Dead,
    Dibs,
    Done,
    FannedOut,
    Header,
    JobFailed,
    Limit,
    Unique,
    current_job,
)
from dibs.app import hooks_of, make_runner
from dibs.execution.async_as_sync import as_sync
from dibs.execution.run import Unwatched
from dibs.model import covering, flows
from dibs.model.headers import RETRIES, user_headers
from dibs.model.keys import KEYS, read_keys
from dibs.testing import Sandbox
from dibs.worker.supervisor.cancelling import final


@dataclasses.dataclass
class Box:
    content: object


@pytest.fixture(params=["bare", "around"])
def app(request):
    """With an `around` hook, the children are prepared inside it."""
    with closing(Dibs("memory://", defaults={"retries": 0})) as made:
        if request.param == "around":
            made.around(contextmanager(lambda job: (yield)))
        yield made


@pytest.fixture
def echo(app):
    return app.task(name="echo")(lambda value=None: value)


def test_the_job_keeps_its_id_and_gets_its_result_without_a_second_call(app, echo):
    runs = []

    @app.task(name="split")
    def split(text: str) -> dict[str, list[dt.date]]:
        runs.append(current_job().id)
        return {"days": [echo.prepare(day).output for day in text.split()], "none": []}

    job = split.enqueue("2030-01-02 2030-01-03")

    assert [type(outcome) for outcome in app.drain()] == [FannedOut, Done, Done]
    assert (job.result(0), runs) == ({"days": [dt.date(2030, 1, 2), dt.date(2030, 1, 3)], "none": []}, [job.id])


def test_a_coroutine_and_a_decorated_function_can_fan_out(app, echo):
    async def later():
        return echo.prepare(1).output

    def inner():
        return echo.prepare(2).output

    @functools.wraps(inner)
    def wrapper():
        return inner()

    jobs = [app.task(name="later")(later).enqueue(), app.task(name="wrapped")(wrapper).enqueue()]
    app.drain()

    assert [job.result(0) for job in jobs] == [1, 2]
    assert type(as_sync(make_runner(app).begin(app.tasks["later"].prepare().message)).run(Unwatched())) is FannedOut


def test_the_job_waits_without_its_keys_and_its_expiry(app, echo):
    task = app.task(name="split", unique=True, expires=60)(lambda: echo.prepare().output)
    job = task.enqueue()

    outcome = app.drain()[0]

    assert (KEYS in outcome.message.headers, outcome.message.expires) == (False, None)
    assert flows.membership_of(outcome.message.headers) == flows.Membership(job.id, 2)
    assert [flows.membership_of(child.headers) for child in outcome.children] == [flows.Membership(job.id, 1)]


@pytest.mark.parametrize("is_async", [False, True])
def test_on_enqueue_sees_the_job_and_the_context_of_its_hooks(app, echo, is_async):
    tenant = ContextVar("tenant", default="none")
    child = echo.prepare()

    async def later():
        return child.output

    job = app.task(name="split")(later if is_async else lambda: child.output).enqueue()
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get(), parent=current_job().id))
    if has_hooks := bool(hooks_of(app).arounds):

        @app.around
        @contextmanager
        def use_tenant(job):
            token = tenant.set("acme")
            yield
            tenant.reset(token)

    app.drain()

    assert app.job(child.id).info().headers == {"tenant": "acme" if has_hooks else "none", "parent": job.id}


@pytest.mark.parametrize(
    ("make", "error"),
    [
        (lambda echo: echo.using(queue="nowhere").prepare().output, "UnknownQueue"),
        (lambda echo: echo.using(id=current_job().id).prepare().output, "BadOption"),
        (lambda echo: [echo.prepare().output for _ in range(5)], "MessageTooLarge"),
        (lambda echo: [echo.prepare().output, object()], "BadArguments"),
        (lambda echo: [echo.prepare().output, echo.prepare()], "BadArguments"),
        (lambda echo: [object(), echo.prepare().output], "BadArguments"),
    ],
)
def test_children_that_cannot_be_enqueued_fail_the_run(app, echo, monkeypatch, make, error):
    monkeypatch.setattr(flows, "MOST_JOBS", 3)
    job = app.task(name="split")(lambda: make(echo)).enqueue()

    app.drain()

    with pytest.raises(JobFailed) as caught:
        job.result(0)
    assert (caught.value.type_name, len(app.jobs().jobs)) == (error, 1)
    assert "HasPlaceholder" not in caught.value.traceback


def test_a_hook_that_fails_after_the_task_enqueues_nothing(app, echo):
    @app.around
    @contextmanager
    def commit(job):
        yield
        raise OSError("commit failed")

    app.task(name="split")(lambda: echo.prepare().output).enqueue()

    assert ([type(outcome) for outcome in app.drain()], len(app.jobs().jobs)) == ([Dead], 1)


def test_a_consumer_cannot_fan_out(app, echo):
    app.consumer("plain", retries=0)(lambda message: echo.prepare().output)
    app.send("plain", "a")

    (outcome,) = app.drain()

    assert "Enqueue the call instead" in outcome.error


def test_a_filled_in_result_over_the_limit_makes_a_dead_letter(app):
    large = app.task(name="large")(lambda: "x" * 600)
    job = app.task(name="split", max_result_bytes=1000)(lambda: [large.prepare().output] * 2).enqueue()
    app.drain()

    with pytest.raises(JobFailed, match="the limit is 1,000"):
        job.result(0)


def test_a_job_that_never_got_its_inputs_does_not_run(app, echo):
    message = flows.with_membership(echo.prepare(echo.prepare().output).message, "flow", 1)

    outcome = make_runner(app).begin(flows.release(message, [], 0))

    assert (outcome.reason, "Enqueue the flow again" in outcome.error) == ("bad-arguments", True)


def test_only_a_member_of_a_flow_can_carry_a_result(app, echo):
    assert make_runner(app).begin(replace(echo.prepare().message, body=b'{"result":1}')).reason == "unreadable"


def test_a_cancel_request_discards_the_children(echo):
    message = echo.prepare().message

    assert final(FannedOut(message, (message,))) == Cancelled()


@pytest.mark.parametrize(("keep", "status"), [(60, "dead"), (0, "done")])
def test_a_child_that_is_not_kept_needs_a_result_only_if_its_parent_does(app, keep, status):
    send = app.task(name="send", keep=0)(lambda: [object()])
    app.task(name="split", keep=keep)(lambda: [send.prepare().output]).enqueue()

    outcomes = app.drain()

    assert type(outcomes[1]).__name__.lower() == status
    assert len(list(app.control.dead())) == (status == "dead")


@pytest.mark.parametrize("is_private", [False, True])
def test_a_result_that_cannot_be_filled_in_ends_its_job_only_if_it_is_not_kept(app, echo, monkeypatch, is_private):
    child = echo.prepare()
    app.task(name="split", private=is_private)(lambda: [child.output] * 2).enqueue()
    pending = app.drain()[0].message
    monkeypatch.setattr(flows, "FILLED_BYTES", 10)

    for end in (flows.InputEnd(child.id, "done", b"123456"), flows.InputEnd(child.id, "done", None, "why")):
        assert flows.finish(pending, [end]) == (Done() if is_private else None)


def test_a_fan_out_that_an_older_version_released_ends_without_a_call(app, echo):
    child = echo.prepare()
    app.task(name="split")(lambda: [child.output]).enqueue()

    released = flows.release(app.drain()[0].message, [flows.InputEnd(child.id, "done", b"7")], 0)

    assert app.read_result("split", make_runner(app).begin(released).result) == [7]


@pytest.mark.parametrize("wrap", [lambda call: call, lambda call: [call] * 3, lambda call: {"a": (Box([call]),)}])
def test_calls_without_output_are_reported_and_never_stored(app, caplog, wrap):
    secret = app.task(name="secret", private=True)(lambda password: None)
    job = app.task(name="split")(lambda: wrap(secret.prepare("hunter2"))).enqueue()

    (outcome,) = app.drain()

    assert "hunter2" not in outcome.error + caplog.text
    with pytest.raises(JobFailed, match=r"prepare\(...\).output"):
        job.result(0)


def test_a_priority_of_the_task_or_the_call_is_not_replaced(app, echo):
    own = app.task(name="own", priority=4)(lambda: None)
    tasks = [echo, own, echo.using(priority=4).using(delay=1), own.using(after=echo.prepare())]
    app.task(name="split", priority=9)(lambda: [task.prepare().output for task in tasks]).enqueue()

    assert [child.priority for child in app.drain()[0].children] == [9, 4, 4, 9, 4]


def test_calls_and_hooks_override_inherited_headers_which_give_keys_and_tags(app):
    task = app.task(name="child", tags=Header("tenant"), fair=Header("tenant"))(lambda: None)
    split = app.task(name="split")(lambda: task.using(headers={"own": 2}).prepare().output)
    split.using(headers={"tenant": "acme", "own": 1, "hops": 1, "token": 1}, retries=3).enqueue()
    app.on_enqueue(lambda headers: headers.update(hops=headers["hops"] + headers.pop("token"), own=3))

    (child,) = app.drain()[0].children

    assert (user_headers(child.headers), RETRIES in child.headers) == ({"tenant": "acme", "own": 2, "hops": 2}, False)
    assert (child.tags["tenant"], read_keys(child.headers).fair_label) == ("acme", 'tenant="acme"')


def test_a_private_job_passes_its_headers_only_to_private_children(app, echo):
    secret = app.task(name="secret", private=True)(lambda: None)
    split = app.task(name="split", private=True)(lambda: [echo.prepare().ended, secret.prepare().ended])
    split.using(headers={"token": "t"}).enqueue()

    assert [user_headers(child.headers) for child in app.drain()[0].children] == [{}, {"token": "t"}]


KEYED = [
    lambda **covers: {"unique": Unique("shop", while_running="skip", **covers)},
    lambda **covers: {"unique": Unique("shop", debounce=5, **covers)},
    lambda **covers: {"limit": Limit("shops", running=2, **covers).by("shop")},
    lambda **covers: {"limit": Limit("shops", ordered=True, **covers).by("shop")},
    lambda **covers: {"limit": (Limit("rate", rate=9, burst=9), Limit("shops", running=1, **covers).by("shop"))},
]


@pytest.mark.parametrize("follows_advice", [False, True])
@pytest.mark.parametrize("way", ["child", "grandchild", "output"])
@pytest.mark.parametrize("options", KEYED)
def test_children_that_could_need_a_kept_key_are_refused(app, echo, options, way, follows_advice):
    between = app.task(name="between")(lambda shop: sync.prepare(shop).output)

    @app.task(name="sync", retries=8, **options(**{"covers_children": False} if follows_advice else {}))
    def sync(shop, link=None):
        if link is None:
            return shop
        task = between if way == "grandchild" else sync
        return task.prepare(echo.prepare(link).output if way == "output" else link).output

    with Sandbox() as sandbox:
        jobs = sync.enqueue(1, 2), sync.enqueue(2, 1)
        sandbox.advance(5)

        if follows_advice:
            assert [job.result(0) for job in jobs] == [2, 1]
        else:
            errors = [job.error for job in app.jobs(status="dead", reason="buried").jobs]
            assert ["covers_children=False" in error for error in errors] == [True, True]


@pytest.mark.parametrize("way", ["child", "grandchild", "output"])
@pytest.mark.parametrize("options", KEYED)
def test_a_tree_may_keep_its_keys_but_no_child_may_need_one_of_them(app, echo, options, way):
    @app.task(name="sync", retries=8, **options(covers_children=True))
    def sync(shop, rest):
        if not rest:
            return shop
        return sync.prepare(echo.prepare(rest[0]).output if way == "output" else rest[0], rest[1:]).output

    with Sandbox() as sandbox:
        refused, fine = sync.enqueue(1, [2, 1] if way == "grandchild" else [1]), sync.enqueue(3, [4, 5])
        sandbox.advance(5)

        assert fine.result(0) == 5
        with pytest.raises(JobFailed, match="A child of task sync needs the same"):
            refused.result(0)


def test_the_keys_of_ancestors_are_bounded(app, monkeypatch):
    monkeypatch.setattr(covering, "MOST_KEYS", 2)
    task = app.task(name="down", unique=Unique(covers_children=True))(lambda n: n and task.prepare(n - 1).output)

    for depth, status in ((2, "done"), (3, "dead")):
        job = task.enqueue(depth)
        app.drain()
        assert job.status() == status


def test_children_may_share_a_rate_which_their_parent_does_not_keep(app):
    task = app.task(name="down", limit=Limit("a", rate=9, burst=9))(lambda n: n and task.prepare(n - 1).output)
    job = task.enqueue(1)

    assert covering.COVERS not in app.drain()[0].message.headers
    assert job.result(0) == 0


def test_a_key_by_hand_is_kept(app, echo):
    task = app.task(name="sync")(lambda: echo.using(delay=60).prepare().output).using(key="k")
    jobs = []
    for _ in range(2):
        jobs.append(task.enqueue())
        app.drain()

    assert [job.status() for job in jobs] == ["pending", "ready"]


@pytest.mark.parametrize(("still_covers", "status"), [(False, "done"), (True, "dead")])
def test_a_limit_moves_to_delayed_children_in_the_sandbox(app, still_covers, status):
    limit = Limit("shops", running=1, covers_children=True)
    page = app.task(name="page")(lambda: 1)
    sync = app.task(name="sync", limit=limit)(lambda: page.using(delay=60).prepare().output)

    with Sandbox() as sandbox:
        job = sync.enqueue()
        sandbox.advance(1)
        app.tasks.clear()
        app.task(name="page", limit=limit)(lambda: 1)
        app.task(name="sync", limit=limit if still_covers else None)(lambda: None)
        sandbox.advance(60)

        assert job.status() == status


def test_covers_children_is_checked_and_shown():
    assert repr(Limit("a", running=1, covers_children=False)) == "Limit('a', running=1, covers_children=False)"
    with pytest.raises(BadOption, match="must be True or False"):
        Unique(covers_children=None)
