"""SQLAlchemy inside a test's transaction, which is never committed. `tests/django/` has the same for Django."""

import asyncio
from contextlib import suppress

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from dibs import UnknownJob


@pytest.fixture
def connection():
    engine = create_engine("sqlite://")
    with engine.connect() as opened:
        opened.exec_driver_sql("BEGIN")
        yield opened
    engine.dispose()


def numbers(sandbox):
    return [job.arguments["number"] for job in sandbox.enqueued()]


@pytest.mark.parametrize("mode", ["create_savepoint", "conditional_savepoint"])
def test_the_commit_of_a_session_counts(sandbox, app, double, connection, *, mode):
    sandbox.in_test_transaction = True
    session = scoped_session(sessionmaker(connection, join_transaction_mode=mode))

    app.enqueue_in(session, [double.prepare(1)])
    with session.begin_nested():
        app.enqueue_in(session, [double.prepare(2)])
    with session.begin_nested() as part:
        app.enqueue_in(session, [double.prepare(3)])
        part.rollback()
    assert numbers(sandbox) == []
    session.commit()
    with session.begin_nested():
        app.enqueue_in(session, [double.prepare(4)])
    session.rollback()
    session.commit()

    assert numbers(sandbox) == [1, 2]


def test_the_outermost_savepoint_of_a_connection_counts(sandbox, app, double, connection):
    sandbox.in_test_transaction = True

    app.enqueue_in(connection, [double.prepare(1)])
    with connection.begin_nested():
        with connection.begin_nested():
            app.enqueue_in(connection, [double.prepare(2)])
        assert numbers(sandbox) == [1]
    with connection.begin_nested() as block:
        app.enqueue_in(connection, [double.prepare(3)])
        block.rollback()
    assert numbers(sandbox) == [1, 2]

    connection.commit()
    assert numbers(sandbox) == [1, 2]


def test_without_the_option_the_sandbox_names_it_while_jobs_wait(sandbox, app, double, connection, *, caplog):
    with Session(connection, join_transaction_mode="create_savepoint") as session:
        [job] = app.enqueue_in(session, [double.prepare(1)])
        sandbox.drain()
        assert caplog.text == ""
        session.commit()

    sandbox.drain()
    assert "Sandbox(in_test_transaction=True)" in caplog.text
    with pytest.raises(AssertionError, match="in_test_transaction"):
        sandbox.assert_enqueued(double)
    with pytest.raises(UnknownJob, match="in_test_transaction"):
        job.status()
    assert len(caplog.records) == 1

    connection.commit()
    with pytest.raises(AssertionError, match=r"was not enqueued\. Found"):
        sandbox.assert_enqueued(double, 2)


def test_an_async_session_on_postgresql_counts_unless_its_commit_fails(sandbox, app, double, postgres_world):
    sandbox.in_test_transaction = True

    async def use():
        engine = create_async_engine(postgres_world.url.replace("://", "+asyncpg://"))
        async with engine.connect() as connection:
            await connection.begin()
            factory = async_sessionmaker(connection, join_transaction_mode="create_savepoint")
            session = async_scoped_session(factory, asyncio.current_task)
            await app.aenqueue_in(session, [double.prepare(1)])
            await session.commit()
            async with connection.begin_nested():
                await app.aenqueue_in(connection, [double.prepare(2)])
            await app.aenqueue_in(session, [double.prepare(3)])
            await app.aenqueue_in(connection, [double.prepare(4)])
            with suppress(DBAPIError):
                await session.execute(text("SELECT 1 / 0"))
            with pytest.raises(DBAPIError):
                await session.commit()
        await engine.dispose()

    asyncio.run(use())

    assert numbers(sandbox) == [1, 2]
