"""A server that cannot be used gets an error that names the cause and hides the password."""

import traceback

import pytest

from dibs.errors import AccessRefused, BadURL, BrokerUnavailable, MessageTooLarge, StoreUnusable
from tests.support.proxy import Proxy
from tests.support.waiting import job

PASSWORD = "s3cr3t"


@pytest.fixture
def user(postgres_server):
    with postgres_server.role(password=PASSWORD) as login:
        yield login


@pytest.fixture
def refusal(postgres_world):
    def send(url, kind, **options):
        with pytest.raises(kind) as caught:
            postgres_world.open(url, **options).send([job("mail")])
        assert PASSWORD not in "".join(traceback.format_exception(caught.value))
        return str(caught.value)

    return send


def test_a_wrong_password(postgres_world, user, refusal):
    said = refusal(postgres_world.url_for(user=f"{user}x"), AccessRefused)

    assert "password authentication failed" in said


def test_a_missing_database(postgres_server, user, refusal):
    said = refusal(postgres_server.url("nowhere", user=user), AccessRefused)

    assert 'database "nowhere" does not exist' in said
    assert "createdb" in said


def test_a_role_without_rights_on_an_existing_schema(postgres_world, user, refusal):
    postgres_world.open().queues()

    said = refusal(postgres_world.url_for(user=user), AccessRefused)

    assert "permission denied for schema dibs" in said


@pytest.mark.parametrize("is_installed", [False, True])
def test_a_read_only_server_is_not_waited_for(postgres_world, refusal, is_installed):
    if is_installed:
        postgres_world.open().queues()
    postgres_world.sql(f"ALTER DATABASE {postgres_world.database} SET default_transaction_read_only = on")

    said = refusal(postgres_world.url_for(user=f"app:{PASSWORD}"), BrokerUnavailable)

    assert "is read-only" in said
    assert sum("in a read-only transaction" in line for line in postgres_world.node.errors()) == 1


def test_a_full_connection_limit(postgres_world, refusal):
    with postgres_world.node.role("CONNECTION LIMIT 0", password=PASSWORD) as user:
        url = f"{postgres_world.url_for(user=user)}?connect_timeout=60"

        said = refusal(url, BrokerUnavailable, handover_timeout=0.1)

    assert "limit of connections" in said


def test_a_server_that_is_down(postgres_world, user, refusal):
    with Proxy(postgres_world.node.port) as proxy:
        proxy.refuse()

        said = refusal(postgres_world.url_for(user=user, port=proxy.port), BrokerUnavailable, handover_timeout=0.1)

    assert "Connection refused" in said


@pytest.mark.parametrize("option", ["sslmode", "connect_timeout", "keepalives_idle", "target_session_attrs"])
def test_an_invalid_option_of_libpq(postgres_world, user, refusal, option):
    said = refusal(f"{postgres_world.url_for(user=user)}?{option}=maybe", BadURL)

    assert option in said


def test_a_server_without_tls_is_not_waited_for(postgres_world, user, refusal):
    said = refusal(f"{postgres_world.url_for(user=user)}?sslmode=require", AccessRefused)

    assert "does not support SSL" in said


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
def test_an_encoding_that_cannot_store_every_text(postgres_world, refusal, encoding):
    name = f"{postgres_world.database}_other"
    postgres_world.sql(f"CREATE DATABASE {name} OWNER app ENCODING {encoding} TEMPLATE template0 STRATEGY file_copy")

    said = refusal(postgres_world.node.url(name), StoreUnusable)
    postgres_world.sql(f"DROP DATABASE {name} WITH (FORCE)")

    assert encoding in said


def test_a_body_over_the_limit(postgres_world):
    broker = postgres_world.open()

    with pytest.raises(MessageTooLarge, match="at most 134217728"):
        broker.send([job("mail", bytes(broker.capabilities.body_bytes + 1))])


def test_the_storage_check_fails_once_the_server_is_read_only(postgres_world):
    broker = postgres_world.open()
    broker.check_storage()

    read_only = postgres_world.node.configured(default_transaction_read_only="on")
    with read_only, pytest.raises(BrokerUnavailable, match="is read-only"):
        broker.check_storage()
