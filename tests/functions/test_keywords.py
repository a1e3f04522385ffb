"""An argument reaches the parameter that its caller named, also after a deployment has changed the signature."""

import functools
import json
from contextlib import ExitStack, closing, contextmanager

import pytest
from msgspec.structs import replace

from dibs import Dibs, Every, current_job
from dibs.model.body import is_same_call
from dibs.model.headers import KEYWORDS
from dibs.model.message import without_headers
from dibs.schedules.changes import Put
from dibs.schedules.records import Record


def bare(function):
    return function


def passing(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def reading_args(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        assert 7 in args
        return function(*args, **kwargs)

    return wrapper


def reading_kwargs(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        assert kwargs["account"] == 7
        return function(*args, **kwargs)

    return wrapper


def first(account: int, dry_run: bool = False): ...


def inserted(account: int, with_backups: bool = False, dry_run: bool = False):
    return [account, dry_run, with_backups]


def swapped(dry_run: bool, account: int):
    return [account, dry_run, False]


def keyword_only(account: int, *, with_backups: bool = False, dry_run: bool = False):
    return [account, dry_run, with_backups]


def renamed(account: int, pretend: bool = False): ...


DECORATORS = [bare, passing, reading_args, reading_kwargs, functools.cache, functools.partial]


@pytest.fixture
def deploy(tmp_path):
    """Return a function that makes the task of one deployment, and its app."""
    with ExitStack() as stack:

        def make(function, **options):
            app = stack.enter_context(closing(Dibs(f"sqlite:///{tmp_path}/jobs.db")))
            return app, app.task(name="clean", **options)(function)

        yield make


@pytest.mark.parametrize("changed", [inserted, swapped, keyword_only])
@pytest.mark.parametrize("decorate", DECORATORS)
def test_a_change_that_is_safe_in_python_is_safe_for_a_waiting_job(deploy, decorate, changed):
    job = deploy(decorate(first))[1].enqueue(dry_run=True, account=7)

    deploy(decorate(changed))[0].drain()

    assert job.result(0) == [7, True, False]


@pytest.mark.parametrize("decorate", [bare, passing])
def test_a_member_of_a_flow_keeps_its_keywords_for_the_task_and_its_hooks(deploy, decorate):
    old, clean = deploy(decorate(first))
    job = clean.enqueue(account=old.task(name="seven")(lambda: 7).prepare().output, dry_run=True)
    new, _ = deploy(decorate(inserted))
    new.task(name="seven")(lambda: 7)
    seen = []

    @new.around
    @contextmanager
    def look(_):
        seen.append(dict(current_job().arguments))
        yield

    new.drain()

    assert job.result(0) == [7, True, False]
    assert seen[-1] == {"account": 7, "with_backups": False, "dry_run": True}


@pytest.mark.parametrize("decorate", [bare, passing])
def test_a_renamed_keyword_is_a_dead_letter_that_names_it_and_can_be_replayed(deploy, decorate):
    job = deploy(decorate(first))[1].enqueue(7, dry_run=True)

    deploy(decorate(renamed))[0].drain()

    assert job.info().reason == "bad-arguments"
    assert "has no parameter 'dry_run'" in job.info().error
    mended, _ = deploy(decorate(inserted))
    mended.control.replay(job.id)
    mended.drain()
    assert job.result(0) == [7, True, False]


@pytest.mark.parametrize("decorate", [bare, passing])
def test_a_tag_that_a_deployment_adds_takes_the_named_argument(deploy, decorate):
    job = deploy(decorate(first))[1].enqueue(account=7, dry_run=True)

    deploy(decorate(inserted), tags=("dry_run", "with_backups"))[0].drain()

    assert job.info().tags == {"dry_run": "true", "with_backups": "false"}


@pytest.mark.parametrize("decorate", [bare, passing])
def test_keys_and_tags_do_not_depend_on_how_a_call_is_written(deploy, decorate):
    _, clean = deploy(decorate(first), unique=True, tags="account")

    jobs = [clean.enqueue(7, True), clean.enqueue(7, dry_run=True), clean.enqueue(dry_run=True, account=7)]

    assert len({job.id for job in jobs}) == 1


def test_a_decorator_gets_positions_although_the_producer_had_no_decorator(deploy):
    job = deploy(first)[1].enqueue(account=7, dry_run=True)

    deploy(reading_args(inserted))[0].drain()

    assert job.result(0) == [7, True, False]


def test_a_decorator_that_reads_both_gets_the_keywords_of_another_program(deploy):
    @functools.wraps(inserted)
    def wrapper(*args, **kwargs):
        return [len(args), kwargs["account"], inserted(*args, **kwargs)]

    app, clean = deploy(wrapper)
    message = replace(clean.prepare(0).message, body=b'{"kwargs": {"account": 7}}')
    app.broker.send([message])

    app.drain()

    assert app.job(message.id).result(0) == [0, 7, [7, False, False]]


def test_keywords_are_stored_in_the_order_of_the_parameters(deploy):
    message = deploy(first)[1].prepare(dry_run=True, account=7).message

    assert (message.body, message.headers) == (b'{"args":[],"kwargs":{"account":7,"dry_run":true},"names":[]}', {})


def test_a_decorated_function_has_its_keywords_stored_by_position(deploy):
    message = deploy(reading_args(first))[1].prepare(dry_run=True, account=7).message

    assert json.loads(message.body) == {"args": [7, True], "kwargs": {}, "names": ["account", "dry_run"]}
    assert message.headers == {KEYWORDS: ["account", "dry_run"]}


def test_the_headers_of_a_stored_message_can_be_sent_again(deploy):
    app, clean = deploy(passing(inserted))
    stored = clean.using(headers={"tenant": "7"}).prepare(7, dry_run=True, with_backups=False).message

    job = clean.using(headers=stored.headers).enqueue(8, True)
    app.queue("raw")
    app.send("raw", stored.body, headers=stored.headers)
    app.drain()

    assert (job.result(0), job.info().headers) == ([8, False, True], {"tenant": "7"})


@pytest.mark.parametrize("header", ["account", [], [1], ["a", "b", "c"], {"account": 1}])
def test_an_invalid_header_is_ignored(deploy, header):
    app, clean = deploy(passing(inserted))
    message = replace(clean.prepare(7, True).message, headers={KEYWORDS: header})
    app.broker.send([message])

    app.drain()

    assert app.job(message.id).result(0) == [7, False, True]


def test_a_task_remembers_few_shapes_if_its_keywords_are_data(deploy):
    app, count = deploy(lambda **fields: len(fields))

    jobs = [count.enqueue(**{f"field{number}": number}) for number in range(100)]
    app.drain()

    assert {job.result(0) for job in jobs} == {1}
    assert len(count.signature._shapes) < 100


@pytest.mark.parametrize("decorate", [bare, passing])
@pytest.mark.parametrize(("account", "error"), [(7, "KeyError"), (8, None)], ids=["same", "changed"])
def test_a_schedule_of_an_older_version_keeps_its_error_unless_its_call_has_changed(deploy, decorate, account, error):
    app, clean = deploy(decorate(first))
    app.schedules.put("nightly", Every(hours=24), clean.prepare(dry_run=True, account=account))
    new = app.broker.schedules.read("nightly")[0].definition
    template = replace(without_headers(new.template, KEYWORDS), body=b'{"args":[7,true],"kwargs":{}}')
    stored = replace(Record.new(replace(new, template=template), 0), job_error="KeyError")

    record = Put("nightly", new, 1).change(stored)

    assert (record.job_error, record.position, record.definition) == (error, stored.position, new)


@pytest.mark.parametrize(
    ("newer", "is_same"),
    [
        (b'{"args":[1],"kwargs":{"b":2,"c":3}}', True),
        (b'{"args":[1],"kwargs":{"b":2,"d":3}}', False),
        (b'{"args":[1],"kwargs":{"c":3}}', False),
        (b'{"args":[1,2,3],"kwargs":{}}', False),
        (b"", False),
    ],
)
def test_only_the_first_keywords_can_have_been_stored_by_position(newer, is_same):
    assert is_same_call(b'{"args":[1,2],"kwargs":{"c":3}}', newer) is is_same
