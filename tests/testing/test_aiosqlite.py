"""`aenqueue_in` with aiosqlite, which only a sandbox accepts."""

import asyncio

import aiosqlite
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine

from dibs import BadOption, Dibs, Done, UsageError

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["", "/shop.db"])
async def engine(request):
    made = create_async_engine(f"sqlite+aiosqlite://{request.param}")
    yield made
    await made.dispose()


def numbers(sandbox):
    return [job.arguments["number"] for job in sandbox.enqueued()]


@pytest.mark.parametrize("kind", ["session", "scoped", "connection", "driver"])
async def test_only_committed_jobs_exist(sandbox, app, double, engine, kind):
    if kind in ("connection", "driver"):
        given = await (engine.connect() if kind == "connection" else aiosqlite.connect(":memory:"))
    else:
        factory = async_sessionmaker(engine)
        given = factory() if kind == "session" else async_scoped_session(factory, asyncio.current_task)

    seen = []
    try:
        for number, end in enumerate([given.rollback, given.commit, given.close]):
            await app.aenqueue_in(given, [double.prepare(number)])
            seen.append(numbers(sandbox))
            await end()
    finally:
        await given.close()

    assert seen == [[], [], [1]]
    assert await sandbox.adrain() == [Done(b"2")]


@pytest.mark.parametrize(("end", "stored"), [("commit", [1]), ("rollback", [])])
async def test_savepoints_count_with_their_transaction(sandbox, app, double, engine, *, end, stored):
    async with AsyncSession(engine) as session:
        async with session.begin_nested():
            await app.aenqueue_in(session, [double.prepare(1)])
        async with session.begin_nested() as savepoint:
            await app.aenqueue_in(session, [double.prepare(2)])
            await savepoint.rollback()
        assert numbers(sandbox) == []
        await getattr(session, end)()
        assert await session.scalar(text("SELECT count(*) FROM sqlite_master")) == 0
    await engine.dispose()

    assert numbers(sandbox) == stored


@pytest.mark.parametrize("is_declared", [True, False])
async def test_a_commit_inside_the_tests_transaction_needs_the_option(sandbox, app, double, engine, is_declared):
    sandbox.in_test_transaction = is_declared

    async with engine.connect() as connection:
        await connection.begin()
        async with AsyncSession(connection, join_transaction_mode="create_savepoint") as session:
            await app.aenqueue_in(session, [double.prepare(1)])
            await session.commit()
            await app.aenqueue_in(session, [double.prepare(2)])

    assert numbers(sandbox) == ([1] if is_declared else [])


async def test_mistakes_name_their_fix(sandbox, app, double, engine):
    async with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        with pytest.raises(UsageError, match="autocommit"):
            await app.aenqueue_in(connection, [double.prepare(1)])
        with pytest.raises(UsageError, match=r"await app\.aenqueue_in"):
            app.enqueue_in(connection, [double.prepare(1)])


async def test_outside_a_sandbox_the_refusal_names_the_driver(engine):
    app = Dibs("sqlite:///shop.db?share=1")
    call = app.task(name="nothing")(lambda: None).prepare()

    async with AsyncSession(engine) as session:
        with pytest.raises(BadOption, match=r"is SQLite.*aiosqlite\. Await aenqueue after the commit"):
            await app.aenqueue_in(session, [call])
    app.close()
