"""Which options, keys and tags of a stored call follow the present code."""

import pytest
from msgspec.structs import replace

from dibs import Dibs, Every, Limit, Unique
from dibs.model.headers import ORIGIN
from dibs.model.keys import Keys, read_keys
from dibs.schedules.live_workers import LiveWorkers
from dibs.schedules.registrations import Registration

API = Limit("api", running=1)


def deploy(*, queues=(), **options):
    app = Dibs("memory://")
    app.header("a", in_unique_key=False)
    app.sync = app.task(name="sync", **options)(lambda tenant=1, region="eu": None)
    for queue in queues:
        app.queue(queue)
    return app


def put(app, *, is_from_0_2=False, **using):
    app.schedules.put("sync", Every(hours=1), app.sync.using(**using).prepare(7))
    (record,) = app.broker.schedules.read()
    definition, template = record.definition, record.definition.template
    headers = {name: value for name, value in template.headers.items() if not (is_from_0_2 and name == ORIGIN)}
    return replace(definition, template=replace(template, headers=headers))


def member(app, *, started=0, queues=None):
    return Registration(
        started=started, queues=tuple(queues or app.queue_names), catalog=app.schedules._pack_catalog()
    )


def follow(definition, *apps):
    for app in apps:
        definition = LiveWorkers([member(app)]).follow(definition)
    return definition


def test_unchanged_code_changes_nothing():
    options = {"tags": "tenant", "unique": Unique(while_running="skip"), "limit": API.by("region"), "private": True}
    definition = put(deploy(expires=5, **options), priority=2, tags={"plan": "free"}, headers={"a": 1})

    assert follow(definition, deploy(expires=5, **options)) == definition


@pytest.mark.parametrize(
    ("options", "kept"),
    [
        ({}, (False, "", False)),
        ({"unique": "region", "limit": API.by("tenant")}, (False, "api", False)),
        ({"unique": "tenant", "limit": API.by("region")}, (True, "", False)),
        ({"unique": Unique("tenant", while_running="skip"), "limit": Limit("b", running=1)}, (True, "", True)),
        ({"unique": "tenant", "limit": Limit("api", running=9).by("tenant")}, (True, "api", False)),
    ],
)
def test_only_the_keys_that_the_task_would_still_give_stay(options, kept):
    definition = put(deploy(unique="tenant", limit=API.by("tenant")))

    keys = read_keys(follow(definition, deploy(**options)).template.headers) or Keys()

    assert (bool(keys.unique), keys.limit, keys.skips) == kept


@pytest.mark.parametrize(
    ("options", "label"),
    [
        ({"fair": "tenant"}, "tenant=7"),
        ({"fair": "tenant", "private": True}, "private"),
        ({"fair": "region"}, None),
        ({}, None),
    ],
)
def test_a_fair_value_stays_while_the_task_would_give_it(options, label):
    definition = put(deploy(fair="tenant", limit=Limit("api", rate=5)))

    keys = read_keys(follow(definition, deploy(**options)).template.headers)

    assert (keys and (keys.fair_label, keys.limit, keys.rate)) == (label and (label, "", 0))


@pytest.mark.parametrize(("debounce", "waits"), [(None, (0, 0)), (2, (2000, 20_000))])
def test_a_stored_call_gets_the_present_debounce(debounce, waits):
    definition = put(deploy(unique=Unique("tenant", debounce=5)))

    keys = read_keys(follow(definition, deploy(unique=Unique("tenant", debounce=debounce))).template.headers)

    assert (keys.debounce, keys.max_wait, keys.first_call) == (*waits, 0)


@pytest.mark.parametrize("is_from_0_2", [False, True])
def test_the_key_and_the_tags_of_the_call_stay(is_from_0_2):
    old = deploy(unique="tenant", tags="tenant")
    definition = put(old, is_from_0_2=is_from_0_2, key="mine", tags={"plan": "free"})

    template = follow(definition, old, deploy(private=True)).template

    assert template.tags == {"plan": "free"}
    assert read_keys(template.headers) == replace(read_keys(definition.template.headers), unique_label="private")


def test_a_call_from_0_2_keeps_what_differs_from_its_task_and_follows_in_the_rest():
    old = deploy(queues=["slow"])
    definition = put(old, is_from_0_2=True, queue="slow", expires=30)

    followed = follow(definition, old, deploy(queue="reports", priority=9, expires=5))

    assert (followed.template.queue, followed.expires, followed.template.priority) == ("slow", 30_000, 9)


def test_a_call_from_0_2_leaves_a_queue_that_the_app_no_longer_names():
    definition = put(deploy(), is_from_0_2=True)

    assert follow(definition, deploy(queue="reports")).template.queue == "reports"


def test_the_newest_worker_that_can_run_the_task_decides():
    definition = put(deploy())
    first, second = member(deploy(queue="a"), started=1), member(deploy(queue="b"), started=2)
    elsewhere = member(deploy(queue="c"), started=3, queues=["mail"])

    crews = [second, first], [first, elsewhere], [elsewhere], [Registration(started=4, queues=("default",))]

    assert [LiveWorkers(each).follow(definition).template.queue for each in crews] == ["b", "a", "c", "default"]
