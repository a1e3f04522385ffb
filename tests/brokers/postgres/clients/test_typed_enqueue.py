"""The calls with typed parameters store and refuse exactly what the call with JSON does, in every setup."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dibs.brokers.postgres import fast_path, producer
from dibs.brokers.postgres.errors import Refused
from dibs.brokers.sql.rows import NewJobs
from dibs.cli.main import main
from dibs.errors import JobExists
from dibs.model.headers import TAGS
from dibs.model.message import now_ms
from tests.brokers.postgres.clerks import HOUR, messages, new_clerk_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, until

MANY = fast_path._MANY
LARGE = b"some words " * 10_000
LATER = now_ms() + 100 * HOUR * 1000
TYPED = [
    {},
    {"enqueued": None, "task": None, "priority": 9, "keep": 0, "queue": "other"},
    {"content_type": 'a\0\udc80é"\\'},
    {"headers": {"trace": '\0"', TAGS: {"t": "\0é", "u": "v"}}},
    {"due": LATER, "expires": LATER + 1, "properties": {"reply_to": "r"}},
    {"due": 5},
    {"is_private": True, "headers": {TAGS: {"t": "v"}}, "body": LARGE},
]
OTHERS = [{"body": LARGE}, {"attempt": 2}, {"crashes": 1}, {"is_suspect": True}, {"error": ""}, {"unknown_since": 7}]
TABLES = "calls", "states", "bodies", "tags", "queues"


def function_for(sent):
    call = fast_path.to_call(NewJobs(sent, ""), skew=0, is_new_queue=False, notify=True)
    return call and call[0]


def stored(world):
    return world.sql("""
        SELECT id, coalesce(apart.body, call.body) FROM dibs.dibs_states JOIN dibs.dibs_calls AS call USING (seq)
        LEFT JOIN dibs.dibs_bodies AS apart ON job = id ORDER BY seq""")


def send_each_kind(broker):
    sends = messages(), messages(body=LARGE), messages(MANY, headers={TAGS: {"t": "v"}}), messages()
    for send in sends:
        broker.send(send)
    return [(each.id, each.body) for send in sends for each in send]


@pytest.mark.parametrize("skew", [0, 1000 * HOUR])
@pytest.mark.parametrize(("count", "function"), [(1, fast_path.ONE), (MANY, fast_path.ALIKE)], ids=["1", "n"])
def test_the_rows_are_those_of_the_call_with_json(postgres_world, monkeypatch, count, function, skew):
    sends = [sorted(messages(count, **fields), key=lambda each: each.id) for fields in TYPED + OTHERS]
    for odd in ("NULL, {é}", '"\\'):
        own = [
            {"id": f"{odd}{n:03}", "body": b"\0\xff" * n, "headers": {"n": n} if n % 2 else {}} for n in range(count)
        ]
        sends.append([messages(**fields)[0] for fields in own])

    def rows_in(schema):
        broker = postgres_world.open(f"{postgres_world.url}?schema={schema}")
        clock = broker._engine._database.clock
        clock.skew, clock.observe = skew, lambda *_, **__: None
        for send in sends:
            broker.send(send)
        return [postgres_world.sql(f"SELECT to_jsonb(t) - 'xid' FROM {schema}.dibs_{t} t ORDER BY 1") for t in TABLES]

    assert set(map(function_for, sends[: len(TYPED)] + sends[-2:])) == {function}
    typed = rows_in("typed")
    monkeypatch.setattr(fast_path, "to_call", lambda *_, **__: None)

    assert typed == rows_in("untyped")


def test_a_taken_or_repeated_id_refuses_the_whole_batch(postgres_world):
    broker, sent = postgres_world.open(), messages(MANY + 1)
    broker.send(sent[-1:])

    with pytest.raises(JobExists, match=r"already in use.*until its keep= ends.*unique=") as taken:
        broker.send(sent)
    with pytest.raises(JobExists, match="twice") as repeated:
        broker.send(sent[:-1] + sent[:1])

    assert (*taken.value.ids, *repeated.value.ids) == (sent[-1].id, sent[0].id)
    assert postgres_world.sql("SELECT id FROM dibs.dibs_calls") == [(sent[-1].id,)]


def test_a_sequence_that_is_behind_is_not_blamed_on_the_ids(postgres_world):
    broker = postgres_world.open()
    broker.send(messages())
    postgres_world.sql("ALTER TABLE dibs.dibs_calls ALTER seq RESTART")

    with pytest.raises(Refused, match="dibs_calls_pkey"):
        broker.send(messages(MANY))


@pytest.mark.parametrize("order", [1, -1])
def test_a_batch_meets_chosen_ids_in_sorted_order(postgres_world, monkeypatch, order):
    monkeypatch.setattr(producer, "_LOCK_TIMEOUT", TIMEOUT)
    broker, sent = postgres_world.open(), [messages(id=f"{n:03}")[0] for n in range(MANY)]
    broker.send(messages())
    insert = "INSERT INTO dibs.dibs_calls (id, body) VALUES (%s, '')"

    with ThreadPoolExecutor(1) as pool, postgres_world.connect(autocommit=False) as rival:
        rival.execute(insert, [sent[0].id])
        sending = pool.submit(broker.send, sent[::order])
        until(
            lambda: postgres_world.sql(
                f"SELECT 1 FROM pg_locks WHERE {rival.info.backend_pid} = ANY(pg_blocking_pids(pid))"
            )
        )
        rival.execute("SET lock_timeout = 1")
        rival.execute(insert, [sent[-1].id])

    assert sending.exception().ids == (sent[0].id, sent[-1].id)


@pytest.mark.parametrize("setup", ["default", "column", "build"])
def test_a_large_body_gets_lz4_unless_the_column_or_the_build_rules_it_out(postgres_world, monkeypatch, setup):
    broker = postgres_world.open()
    broker.queues()
    if setup == "column":
        postgres_world.sql("ALTER TABLE dibs.dibs_bodies ALTER body SET COMPRESSION pglz")
    elif setup == "build":  # a server without lz4 does not know the name
        monkeypatch.setattr(producer, "_PREFER_LZ4", producer._PREFER_LZ4.replace("lz4", "unknown"))
    has_lz4 = postgres_world.sql("SELECT 1 FROM pg_settings WHERE 'lz4' = ANY(enumvals)")

    assert send_each_kind(broker) == stored(postgres_world)

    methods = postgres_world.sql("SELECT DISTINCT pg_column_compression(body) FROM dibs.dibs_bodies")
    assert methods == [("lz4" if has_lz4 and setup == "default" else "pglz",)]


def test_they_work_through_a_pooler_and_leave_no_setting(postgres_world, pgbouncer):
    broker = postgres_world.open(postgres_world.url_for(port=pgbouncer.port))
    show = "SHOW default_toast_compression"

    assert send_each_kind(broker) == stored(postgres_world)

    with broker._engine.snapshot() as connection:
        assert connection.is_pooled
        assert connection.execute(show).fetchall() == postgres_world.sql(show)
        assert connection.execute("SELECT name FROM pg_prepared_statements").fetchall() == []


def test_they_need_only_the_granted_rights(postgres_world, capsys):
    postgres_world.sql("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC")
    with postgres_world.node.role() as user:
        url = postgres_world.url_for(user=user)
        main(["schema", "--url", url])
        postgres_world.sql(capsys.readouterr().out)

        assert send_each_kind(postgres_world.open(url)) == stored(postgres_world)


@pytest.mark.parametrize("count", [1, MANY])
def test_an_old_snapshot_and_stale_statistics_add_no_work(postgres_world, new_clerk, count):
    clerk = new_clerk()
    postgres_world.sql("ANALYZE dibs.dibs_calls, dibs.dibs_states")

    def store_and_refuse():
        statement, arguments = fast_path.to_call(NewJobs(messages(count), ""), skew=0, is_new_queue=True, notify=True)
        answers = clerk.connection.executemany(statement, [(*arguments, "0", "0")] * 2)
        assert [row[0] == "{}" for row in answers] == [True, False]

    def work_after(jobs):
        clerk.broker.send(messages(jobs))
        assert len(clerk.claim(jobs)) == jobs
        return min(clerk.work(store_and_refuse) for _ in range(3))

    with postgres_world.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT pg_current_xact_id()")
        store_and_refuse()
        fresh = work_after(700)

        assert work_after(4000) < 1.5 * fresh
