"""`dibs_enqueue` stores the job that Python would, and refuses what Python would."""

import datetime as dt
import enum
import json
from contextlib import closing
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID

import msgspec
import psycopg
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from dibs import BadName, Checkpoint, Dibs, Header, Limit, Unique
from dibs.model.keys import read_keys
from dibs.model.message import is_its_own
from dibs.model.names import check_id, check_queue_name
from tests.support.sql_calls import enqueue, read_job, warnings_of

HOSTILE = "'); DROP TABLE dibs.dibs_calls; -- $$ %s \\ \" é🙂"
ORDER, POINTS = Limit("order", ordered=True), Limit("points", rate=100.5, per=60, burst=20)
STORED = """
SELECT queue, state, priority, lane, keep, private, task, content_type, attempt, crashes, suspect, expires - enqueued,
       (SELECT count(*) FROM dibs.dibs_waiting WHERE place = seq AND of_queue = queue), job.body = '',
       (SELECT limit_key FROM dibs.dibs_order AS line WHERE line.job = id AND position = seq),
       (SELECT jsonb_object_agg(name, text) FROM dibs.dibs_tags AS tag WHERE tag.job = id),
       convert_from(coalesce(apart.body, job.body), 'UTF8')::jsonb - 'names', due, enqueued, headers
FROM dibs.dibs_jobs AS job LEFT JOIN dibs.dibs_bodies AS apart ON apart.job = id WHERE id = %s
"""
one_database = settings(
    max_examples=150, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)


class Color(enum.Enum):
    RED = "red"


@pytest.fixture(params=[""])
def app(postgres_world, request):
    with closing(Dibs(postgres_world.url, namespace=request.param)) as made:
        made.queue("other")
        yield made


@pytest.fixture
def connection(postgres_world):
    with closing(psycopg.connect(postgres_world.url, autocommit=True)) as made:
        yield made


def echo(text: str, number: int = 0) -> str:
    return text


def stored(connection, job_id):
    """Return a job's columns and its times. These count in seconds from its enqueue."""
    *columns, due, enqueued, headers = connection.execute(STORED, [job_id]).fetchone()
    headers = json.loads(headers or "{}")
    keys = headers.get("dibs-keys", {})
    is_parked, due = divmod(due or 0, 32503680000000)
    times = due, keys.pop("called", 0), keys.pop("first_call", 0)
    return [*columns, is_parked, headers], [(time - enqueued) / 1000 if time else None for time in times]


def keys_of(connection, job_id):
    (headers,) = connection.execute("SELECT headers::jsonb FROM dibs.dibs_jobs WHERE id = %s", [job_id]).fetchone()
    return read_keys(headers or {})


def count_jobs(connection):
    return connection.execute("SELECT count(*) FROM dibs.dibs_calls").fetchone()[0]


@pytest.mark.parametrize("app", ["", "shop.eu"], indirect=True)
def test_a_job_is_stored_as_from_python(app, connection):
    for header in HOSTILE, "tenant":
        app.header(header, in_unique_key=False)
    declarations = [
        {},
        {"queue": "mail", "priority": 0, "keep": 0.5, "expires": 90, "private": True},
        {"unique": Unique(by="text", while_running="skip"), "keep": 0},
        {"unique": Unique(by="text", debounce=600, max_wait=900), "priority": 9},
        {"unique": Unique(by=(), debounce=dt.timedelta(days=30)), "private": True},
        {"unique": True, "fair": ("text", Header("missing")), "tags": ("number", Header("missing"))},
        {"fair": "text", "tags": Header("tenant"), "private": True},
        {"limit": ORDER.by("text", "number"), "fair": Header("tenant"), "tags": Header("tenant")},
        {"limit": Limit(HOSTILE, running=3), "private": True},
        {"limit": (ORDER.by("text"), POINTS.cost(7), Limit("tokens", rate=9).by("text").cost("number"))},
        {"limit": (POINTS, Limit("pool", running=2)), "unique": Unique(by="text", debounce=600)},
    ]
    tasks = [app.task(name=f"{HOSTILE} {place}", **each)(echo) for place, each in enumerate(declarations)]
    app.drain()
    calls = [
        (HOSTILE, {}),
        ("x" * 20_000, {"queue": "other", "priority": 7, "delay": 3600.5, "headers": {HOSTILE: [{"a": None}, 1.5]}}),
        ("", {"delay": 399 * 86400, "headers": {"tenant": HOSTILE}}),
    ]

    for task in tasks:
        for text, options in calls:
            with connection.transaction():
                (job,) = app.enqueue_in(connection, [task.using(**options).prepare(text=text)])
            job_id = enqueue(connection, task.name, {"text": text}, namespace=app.namespace, **options)

            (columns, times), (expected, expected_times) = stored(connection, job_id), stored(connection, job.id)
            assert columns == expected
            assert times == pytest.approx(expected_times, abs=60)  # Python reads its clock twice


texts = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=130)
scalars = texts | st.integers() | st.booleans() | st.none()


@pytest.fixture
def keyed(app):
    def typed(key: str, number: Annotated[int, "id"], uuid: UUID | None, day: dt.date, flag: bool, free): ...
    def chosen(color: Color, size: Literal["s", 1], other: float = 0.0): ...

    tasks = [
        app.task(name=HOSTILE, unique=True)(typed),
        app.task(name="private", unique=("number", "free"), private=True)(typed),
        app.task(name="header", unique=("free", Header("free"), Header("missing"), "free"))(typed),
        app.task(name="ordered", limit=ORDER.by("uuid", "key"), fair=("day", Header("free")))(typed),
        app.task(name="tagged", fair="free", tags=("number", "uuid", "day", "flag", "free"))(typed),
        app.task(name="chosen", unique=("color", "size"), tags=("color", "size"))(chosen),
    ]
    app.drain()
    return tasks


@pytest.mark.parametrize("app", ["", 'sh"öp'], indirect=True)
@one_database
@given(
    st.fixed_dictionaries(
        {
            "key": texts,
            "number": st.integers(-(10**30), 10**30),
            "uuid": st.uuids() | st.none(),
            "day": st.dates(),
            "flag": st.booleans(),
            "free": scalars,
        }
    ),
    texts | st.integers(-(2**63), 2**63 - 1) | st.booleans(),
    st.sampled_from(["s", 1]),
)
@example(
    {
        "key": "".join(map(chr, range(1, 256))),
        "number": 0,
        "uuid": None,
        "day": dt.date.min,
        "flag": True,
        "free": "\u2028",
    },
    "",
    1,
)
def test_sql_and_python_compute_the_same_key(app, connection, keyed, values, header, size):
    app.header("free", in_unique_key=False)
    for task, arguments in zip(keyed, [values] * 5 + [{"color": Color.RED, "size": size}], strict=True):
        headers = {"free": header}
        with connection.transaction(force_rollback=True):
            (job,) = app.enqueue_in(connection, [task.using(headers=headers).prepare(**arguments)])
            as_json = msgspec.to_builtins(arguments)

            job_id = enqueue(connection, task.name, as_json, namespace=app.namespace, headers=headers)

            assert keys_of(connection, job_id) == keys_of(connection, job.id) is not None
            assert stored(connection, job_id) == stored(connection, job.id)


def test_costs_defaults_and_checkpoints_are_stored_as_from_python(app, connection):
    limits = POINTS.cost("size"), Limit("tokens", rate=50).by("color", "shop").cost(Header("tokens"))

    @app.task(name="paint", limit=limits, fair="region", tags=("color", "shop", "region"))
    def paint(
        size: float = 3,
        color: Color = Color.RED,
        shop: str = HOSTILE,
        region: UUID | None = None,
        *,
        done=Checkpoint(0),
    ): ...

    app.drain()
    warnings = warnings_of(connection)

    for arguments, tokens in [({}, 50), ({"size": 0}, 0.5), ({"size": 1.01}, 2), ({"size": 100}, 1)]:
        with connection.transaction():
            (job,) = app.enqueue_in(connection, [paint.using(headers={"tokens": tokens}).prepare(**arguments)])
        job_id = enqueue(connection, "paint", arguments, headers={"tokens": tokens})

        assert stored(connection, job_id) == stored(connection, job.id)
    assert warnings == []


def test_each_option_that_a_call_lacks_has_its_own_warning_and_the_job_runs(app, connection):
    def work(price: Decimal, text: str, tenant: int = 1): ...

    hourly = Limit("hourly", rate=1, per=3600)  # a requeue must not use its only start
    faults = {
        "can run out of order": {"limit": ORDER.by("price")},
        "gets its limit only when": {"limit": (hourly, POINTS.by("price"))},
        "takes no fair turn": {"fair": "price", "limit": ORDER.by("tenant")},
        "lacks a tag": {"tags": "price", "limit": Limit("daily", rate=1, per=86400)},
        "over 256 characters": {"tags": "text"},
        "has no valid cost": {"limit": Limit("tokens", rate=9000).cost("price")},
        '["tenant"]': {"fair": "tenant", "private": True},
    }
    names = [app.task(name=f"task{place}", **each)(work).name for place, each in enumerate(faults.values())]
    app.drain()
    warnings, arguments = warnings_of(connection), {"price": "4111.5", "text": "4111" * 65}

    with connection.transaction():
        ids = [enqueue(connection, name, arguments, id=name) for name in names * 2][: len(names)]

    assert [fault for fault, warning in zip(faults, warnings, strict=True) if fault not in warning] == []
    assert "4111" not in repr(warnings)
    assert [job_id for job_id in ids if keys_of(connection, job_id)] == ["task2"]  # it keeps its order
    app.drain()
    assert {read_job(connection, job_id)[0] for job_id in ids} == {"done"}


def test_a_cost_that_python_refuses_gives_a_warning_and_a_dead_letter(app, connection):
    app.task(name="work", limit=POINTS.cost("size"))(lambda size=None: size)
    app.drain()
    warnings = warnings_of(connection)
    calls = [{}, *({"size": size} for size in (-1, 102, 10**30, "7", None, True, [1]))]

    ids = [enqueue(connection, "work", call) for call in calls]
    app.drain()

    assert ["no valid cost" in warning for warning in warnings] == [True] * len(calls)
    assert {read_job(connection, job_id)[2] for job_id in ids} == {"bad-arguments"}


def test_a_call_whose_key_only_python_can_compute_is_not_merged_but_runs(app, connection):
    def rest(first: int, **others): ...
    def typed(uuid: UUID, size: float = 1.0, free=(), moment: dt.datetime | None = None): ...

    uuid = str(UUID(int=2**128 - 1))
    app.task(name="rest", unique=True)(rest)
    for name in ("uuid", "size", "free", "moment"):
        app.task(name=name, unique=name)(typed)
    app.drain()
    warnings = warnings_of(connection)
    calls = [
        ("rest", {"first": 1, "second": 2}),
        ("rest", {"first": 1, "others": 2}),
        ("uuid", {"uuid": uuid.upper()}),
        ("size", {"uuid": uuid, "size": 2}),
        ("free", {"uuid": uuid}),
        ("free", {"uuid": uuid, "free": 1.0}),
        ("free", {"uuid": uuid, "free": ["a"]}),
        ("moment", {"uuid": uuid, "moment": "2027-01-01T00:00:00+00:00"}),
    ]

    ids = [enqueue(connection, *call) for call in calls]

    assert [keys_of(connection, job_id) for job_id in ids] == [None] * len(calls)
    assert ["is not merged" in warning for warning in warnings] == [True] * len(calls)
    app.drain()
    assert [read_job(connection, job_id)[0] for job_id in ids] == ["done"] * len(calls)


def test_a_call_with_a_further_argument_does_not_absorb_a_valid_one(app, connection):
    app.task(name="echo", unique=True)(echo)
    app.drain()

    ids = [enqueue(connection, "echo", {"text": "a", "number": 1} | more) for more in ({"typo": 1}, {})]
    app.drain()

    assert [read_job(connection, job_id)[0] for job_id in ids] == ["dead", "done"]


def test_calls_from_sql_and_python_are_merged_with_their_other_options(app, connection):
    runs = []

    @app.task(name="index", unique=Unique(by="page", debounce=3600), limit=Limit("engine", running=1), tags="page")
    def index(page: int, text: str, *, done: Checkpoint[int] = Checkpoint(0)) -> str:
        done.save(1)
        runs.append(text)
        return text

    app.drain()

    ids = [enqueue(connection, "index", {"page": 1, "text": text}) for text in "ab"]
    assert app.drain() == []
    index.using(debounce=0).enqueue(1, "c")
    ids.append(enqueue(connection, "index", {"page": 1, "text": "d"}))
    app.drain()

    assert runs == ["d"]
    assert [read_job(connection, job_id)[:2] for job_id in ids] == [("done", "d")] * 3
    assert len(app.jobs(tags={"page": 1}).jobs) == 1


def test_a_private_unique_task_leaves_no_argument_and_no_result(app, connection):
    app.task(name="echo", unique="text", private=True)(echo)
    app.drain()

    ids = [enqueue(connection, "echo", {"text": "card 4111"}) for _ in range(2)]
    assert "4111" not in repr([app.job(ids[0]).info(), keys_of(connection, ids[0])])
    assert len(app.drain()) == 1

    assert {read_job(connection, job_id)[:2] for job_id in ids} == {("done", None)}
    row = connection.execute("SELECT body, result, headers FROM dibs.dibs_jobs").fetchall()
    assert "4111" not in repr(row)


def test_an_unknown_task_gets_the_defaults_and_one_warning_per_transaction(app, connection):
    app.drain()
    task, warnings = app.task(name=HOSTILE)(echo), warnings_of(connection)

    with connection.transaction():
        ids = [enqueue(connection, HOSTILE, {"text": "a"}) for _ in range(3)]
        (job,) = app.enqueue_in(connection, [task.prepare(text="a")])
    enqueue(connection, HOSTILE, {"text": "a"})

    assert stored(connection, ids[0]) == stored(connection, job.id)
    assert [json.dumps(HOSTILE, ensure_ascii=False) in warning for warning in warnings] == [True, True]


def test_a_generated_id_has_the_time_of_its_job(app, connection):
    app.drain()

    job_id = connection.execute("SELECT dibs.dibs_enqueue('any')").fetchone()[0]

    assert UUID(job_id).version == 7
    assert is_its_own(job_id, connection.execute("SELECT enqueued FROM dibs.dibs_calls").fetchone()[0])


def test_the_values_of_the_reference_arrive_as_annotated(app, connection):
    seen = []

    @app.task(name="typed")
    def typed(price: Decimal, moment: dt.datetime, ids: list[UUID], data: bytes, seconds: float):
        seen.extend([price, moment, ids, data, seconds])

    app.drain()
    values = [Decimal("12345678901234567890.10"), dt.datetime.now(dt.UTC), [UUID(int=7)], bytes(range(256))]

    connection.execute(
        """
        SELECT dibs.dibs_enqueue('typed', jsonb_build_object(
            'price', %s, 'moment', %s, 'ids', %s, 'data', replace(encode(%s, 'base64'), chr(10), ''),
            'seconds', extract(epoch FROM interval '90 min')))
        """,
        values,
    )
    app.drain()

    assert seen == [*values, 5400.0]


def nested(levels):
    return json.loads("[" * levels + "]" * levels)


def test_bad_input_names_its_cause_and_stores_nothing(app, connection):
    app.drain()
    options = [
        ([], "the options must be a JSON object"),
        ({"dealy": None}, 'unknown option "dealy"'),
        ({"id": 7}, "id must be a JSON string, not a JSON number"),
        ({"id": ""}, "has 0 bytes"),
        ({"id": "é" * 101}, "has 202 bytes"),
        ({"id": "a\nb"}, "unprintable"),
        ({"queue": "a.dead"}, "reserved"),
        ({"namespace": "a..b"}, 'the namespace "a..b"'),
        ({"priority": "9"}, "priority must be a JSON number"),
        *[({"priority": priority}, "from 0 .* to 9") for priority in (-1, 10, 4.5, 1e30)],
        *[({"delay": delay}, "400 days") for delay in (-0.001, 34560001, 1e30)],
        ({"delay": "1 hour"}, "delay must be a JSON number"),
        ({"notify": "off"}, "notify must be a JSON boolean"),
        ({"headers": []}, "headers must be a JSON object"),
        *[({"headers": {name: 1}}, "name of a header") for name in ("", "dibs-keys")],
        ({"headers": {"a": "x" * 65536}}, "over 65536 bytes"),
        ({"headers": {"a": nested(65)}}, "nested"),
        *[({"headers": {"a": [number]}}, "64 bits") for number in (2**63, -(2**63) - 1, 1e30)],
        *[({"headers": headers}, "255 bytes") for headers in ({"é" * 128: 1}, {"a": [{"b" * 256: 1}]})],
    ]
    cases = [
        ((None, "{}", "{}"), "the task is NULL"),
        (("", "{}", "{}"), "the task .* has 0 bytes"),
        (("a\rb", "{}", "{}"), "the task contains"),
        (("t", None, "{}"), "the arguments .* not NULL"),
        *[(("t", text, "{}"), "the arguments must be a JSON object") for text in ("[1]", "null", '"{}"')],
        *[(("t", "{}", json.dumps(value)), cause) for value, cause in options],
    ]

    for values, cause in cases:
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=f"^dibs_enqueue: .*{cause}"):
            connection.execute("SELECT dibs.dibs_enqueue(%s, %s, %s)", values)

    assert count_jobs(connection) == 0


def test_arguments_over_the_limit_are_refused(app, connection):
    app.drain()

    with pytest.raises(psycopg.errors.InvalidParameterValue, match="128 MiB"):
        connection.execute("SELECT dibs.dibs_enqueue('t', jsonb_build_object('a', repeat('x', 134217728)))")


def test_values_at_their_limits_and_nulls_are_accepted(app, connection):
    app.task(name="echo")(echo)
    app.drain()
    headers = {"h" * 255: nested(64), "numbers": [2**63 - 1, -(2**63), 0.5], "Dibs": {"": "dibs-"}}
    nulls = dict.fromkeys(("id", "queue", "priority", "delay", "headers", "namespace", "notify"))

    ids = [
        enqueue(
            connection, "echo", {"text": "a"}, id="é" * 100, priority=9.0, delay=0, headers=headers, namespace=""
        ),
        enqueue(connection, "echo", {"text": "a"}, **nulls),
        *connection.execute(
            "SELECT dibs.dibs_enqueue('echo', %(a)s, NULL), dibs.dibs_enqueue('echo', %(a)s, 'null')",
            {"a": '{"text": "a"}'},
        ).fetchone(),
    ]

    assert app.job(ids[0]).info().headers == headers
    app.drain()
    assert [app.job(job_id).result(0) for job_id in ids] == ["a"] * 4


@one_database
@given(st.lists(st.sampled_from(["dibs", "dead", ".", "a", "*", "#", " ", "é" * 30, "\t", "\xa0", "\u200b", "🙂"])))
def test_sql_and_python_refuse_the_same_names(app, connection, words):
    def is_accepted(check, *arguments, **options):
        try:
            check(*arguments, **options)
        except BadName, psycopg.errors.InvalidParameterValue:
            return False
        return True

    app.broker.queues()
    name = "".join(words)

    assert is_accepted(enqueue, connection, "t", queue=name) == is_accepted(check_queue_name, name)
    assert is_accepted(enqueue, connection, "t", id=name) == is_accepted(check_id, name)


def test_a_job_that_a_worker_cannot_read_dies_and_holds_up_no_other(app, connection):
    app.task(name="echo")(echo)
    app.drain()
    texts = ['{"text": 7}', "{}", '{"text": "a", "number": 1e5000}', '{"text": %s}' % ("[" * 5000 + "]" * 5000)]

    statement = "SELECT dibs.dibs_enqueue('echo', %s)"
    bad = [connection.execute(statement, [text]).fetchone()[0] for text in texts]
    good = enqueue(connection, "echo", {"text": HOSTILE}, id=HOSTILE)
    app.drain()

    *reasons, of_nested = (read_job(connection, job_id)[2] for job_id in bad)
    assert reasons == ["bad-arguments"] * 3
    assert of_nested in {"unreadable", "bad-arguments"}  # newer Pythons can decode so many levels
    assert read_job(connection, good) == ("done", HOSTILE, None, None)
