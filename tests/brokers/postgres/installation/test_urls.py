"""An application's DATABASE_URL works as a broker URL, and its password is never shown. Most tests only parse."""

import traceback
from urllib.parse import quote

import pytest

from dibs.brokers import connect, read
from dibs.brokers.postgres.url_options import for_libpq
from dibs.errors import BadURL
from dibs.model.url import mask

SECRET = "s3cr3t"


@pytest.mark.parametrize(
    ("url", "parameters"),
    [
        ("postgres://u:p%40@h:1/db", {"user": "u", "password": "p@", "host": "h", "port": "1", "dbname": "db"}),
        ("postgresql+psycopg2://h/db?schema=s&notify=off", {"host": "h", "dbname": "db"}),
        (
            "postgresql+asyncpg://h?ssl=true&sslmode=require&statement_cache_size=0",
            {"host": "h", "sslmode": "require"},
        ),
        ("postgresql://h?ssl=1&sslrootcert=a", {"host": "h", "sslmode": "verify-full", "sslrootcert": "a"}),
        ("postgresql://h?ssl=no-verify", {"host": "h", "sslmode": "require"}),
        ("postgresql://h?ssl=verify-full&pgbouncer=true", {"host": "h", "sslmode": "verify-full"}),
        ("postgis://u@h/db", {"user": "u", "host": "h", "dbname": "db"}),
        ("pgsql://h/db", {"host": "h", "dbname": "db"}),
        ("psql://h/db?conn_max_age=600&currentSchema=app&search_path=app", {"host": "h", "dbname": "db"}),
        ("timescale://h/db?sslmode=no-verify&pooler=off", {"host": "h", "dbname": "db", "sslmode": "require"}),
        ("postgres://u@//cloudsql/a:b:c/db", {"user": "u", "host": "/cloudsql/a:b:c", "dbname": "db"}),
        ("postgresql+pg8000:///db?unix_sock=/a:b/.s.PGSQL.2", {"host": "/a:b", "port": "2", "dbname": "db"}),
        ("postgresql://?host=/run/.s.PGSQL.2", {"host": "/run", "port": "2"}),
        ("postgresql://h?schema=a%3Fsslmode%3Db&password=a;user=b", {"host": "h", "password": "a;user=b"}),
        ("postgresql://", {}),
        ("postgresql://:5433/db", {"port": "5433", "dbname": "db"}),
        ("postgresql://a,[::1]:2,c", {"host": "a,::1,c", "port": ",2,"}),
        ("postgresql://%2Frun%2Fa%3Ab:2/db", {"host": "/run/a:b", "port": "2", "dbname": "db"}),
        ("postgresql://u@:2/?host=/run/a:1", {"user": "u", "host": "/run/a:1", "port": "2"}),
        ("postgresql://?host=a:1&host=b:2", {"host": "a,b", "port": "1,2"}),
        ("postgresql://?host=a,b&port=1,2", {"host": "a,b", "port": "1,2"}),
        ("postgresql://h?user=me@corp&password=a+b@c", {"host": "h", "user": "me@corp", "password": "a+b@c"}),
        ("postgresql://?options=-c+a%3D1%20-cb=2&service=s", {"options": "-c a=1 -cb=2", "service": "s"}),
    ],
)
def test_the_forms_of_libpq_and_of_other_drivers_are_read(url, parameters):
    assert for_libpq(read(url)) == parameters


@pytest.mark.parametrize(
    ("url", "said"),
    [
        ("postgresql://h?shema=a", "unknown option 'shema'. Did you mean 'schema'\\?$"),
        ("postgresql://h?sslMode=require", "Did you mean 'sslmode'"),
        ("postgresql://h?user=a&amp;sslmode=require", "Did you mean 'sslmode'"),
        ("postgresql://h?zzz=1", "unknown option 'zzz'. Remove it.$"),
        ("postgresql://h?schema=jobs?sslmode=require", "'&' before the others"),
        ("postgresql://h?schema=jobs;sslMode=require", "'&' before the others"),
        ("postgresql://h?application_name=a sslmode=require", "'&' before the others"),
        ("postgresql://h/db&sslmode=require", "'&' before the others"),
        ("postgresql://h?pooler=yes", "on or off"),
        ("postgresql://h?notify=no", "on or off"),
        ("postgresql://h?schema=", "1 to 63 bytes"),
        ("postgresql://h?schema=" + "é" * 32, "1 to 63 bytes"),
        ("postgresql://h?schema=pg_jobs", "begin with pg_"),
        ("postgresql://h/a%00b", "%00"),
        ("postgresql://h:port", "is invalid"),
        ("amqp+x://h", "Unknown scheme"),
    ],
)
def test_a_mistake_is_named(url, said):
    with pytest.raises(BadURL, match=said):
        read(url)


@pytest.mark.parametrize(
    "url",
    [
        f"postgresql://u:{SECRET}@h/db",
        f"postgresql+asyncpg://u:a {SECRET}@%2Frun/db",
        f"postgis://u:a {SECRET}@h/db",
        f"pgsql://u:a {SECRET}@h/db",
        f"postgres://u:12?{SECRET}@h/db",
        f"postgres://u:12/{SECRET}@h/db",
        f"postgres://u:a@h?{SECRET}@h/db?sslmode=require",
        f"postgresql://h/db?password={SECRET}&schema=s",
        f"postgresql://h/db?sslmode=require&sslpassword=a'{SECRET}",
        f"postgresql://h/db?password={SECRET}&shema=s",
        f"postgresql://h/db?password=k7&{SECRET}",
        f"postgresql://h/db&password={SECRET}",
        f"psql://u:a {SECRET}@h/db",
        f"host=h password={SECRET} dbname=db",
    ],
)
def test_the_password_is_never_shown(url):
    try:
        shown = repr(read(url)) + connect(url).location
    except BadURL as error:
        shown = "".join(traceback.format_exception(error))

    assert SECRET not in shown
    assert SECRET not in mask(f"Dibs('{url}')")


def test_the_location_says_which_queues_are_meant():
    broker = connect("postgresql://u:p@%2Frun:1/db?schema=a%20b&sslmode=disable")

    assert broker.location == "postgresql://u:***@%2Frun:1/db?schema=a%20b"


def test_a_socket_and_the_variables_of_libpq_reach_the_server(postgres_world, monkeypatch):
    node = postgres_world.node
    variables = {"HOST": node.directory, "PORT": node.port, "USER": "app", "DATABASE": postgres_world.database}
    for name, value in variables.items():
        monkeypatch.setenv(f"PG{name}", str(value))
    postgres_world.open("postgresql://").pause("first")
    monkeypatch.setenv("PGHOST", str(node.directory / "missing"))

    queues = postgres_world.open(f"postgresql+psycopg://{quote(str(node.directory), safe='')}").queues()

    assert [queue.name for queue in queues] == ["first"]
