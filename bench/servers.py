"""Private servers, PostgreSQL, RabbitMQ and Redis: started when the first system asks for one, on free ports."""

import contextlib
import shutil
import socket
import sqlite3
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import psycopg
from psycopg.sql import SQL, Identifier

from bench.processes import cpu_seconds
from bench.system import Store
from tests.support.postgres_node import PostgresNode
from tests.support.rabbit_node import Node

_ADD_VHOST = """
rabbit_vhost:add(<<"{name}">>, <<"bench">>),
rabbit_auth_backend_internal:set_permissions(<<"guest">>, <<"{name}">>, <<".*">>, <<".*">>, <<".*">>, <<"bench">>)."""
_DELETE_VHOST = 'rabbit_vhost:delete(<<"{name}">>, <<"bench">>),'
_FILLED_TABLES = "SELECT schemaname, relname FROM pg_stat_user_tables WHERE pg_relation_size(relid) > 0"
_READY_WITHIN = 20.0


class Server(Protocol):
    """Something that keeps jobs. `fresh` may be called again and again."""

    def fresh(self, directory: Path) -> str:
        """Return an empty place to keep jobs: a file's path or a server's URL."""
        ...

    def release(self, place: str) -> None:
        """Take back what `fresh` returned: what is there is needed no more."""

    def analyze(self, place: str) -> None:
        """Do now what the server would do within a minute after a table was filled."""

    def cpu_seconds(self) -> float:
        """Return the CPU time that its processes have used."""
        ...

    def version(self) -> str:
        """Return what it is, with its version and what was configured."""
        ...

    def close(self) -> None:
        """End it."""


class Servers:
    """The servers of one run. The settings are PostgreSQL's."""

    def __init__(self, folder: Path, **settings: str) -> None:
        self._folder = folder
        self._settings = settings
        self._running: dict[Store, Server] = {}

    def get(self, store: Store) -> Server:
        """Return the server of that kind; the first time, start it."""
        if store not in self._running:
            makers: dict[Store, Callable[[Path], Server]] = {
                Store.SQLITE: Files,
                Store.POSTGRESQL: lambda _folder: PostgreSQL(**self._settings),
                Store.RABBITMQ: RabbitMQ,
                Store.REDIS: Redis,
            }
            self._running[store] = makers[store](self._folder / store.value.lower())
        return self._running[store]

    def fresh_url(self, store: Store, folder: Path) -> str:
        """Return the URL for dibs of an empty place to keep jobs. SQLite's file must not be in `folder` yet."""
        return dibs_url(store, self.get(store).fresh(folder))

    def close(self) -> None:
        """End all of them."""
        for server in self._running.values():
            server.close()


def dibs_url(store: Store, place: str) -> str:
    """Return the URL for dibs of what `Server.fresh` returned."""
    return f"sqlite:///{place}" if store == Store.SQLITE else place


def database_bytes(url: str) -> int:
    """Return the size of a PostgreSQL database."""
    with psycopg.connect(url) as connection:
        ((size,),) = connection.execute("SELECT pg_database_size(current_database())").fetchall()
    return int(size)


class Files(Server):
    """No server at all: a file in the folder of the measurement."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)

    def fresh(self, directory: Path) -> str:
        """Return the path of a file that isn't there yet."""
        return str(directory / "bench.db")

    def release(self, place: str) -> None:
        """Do nothing: whoever made the directory removes it."""

    def cpu_seconds(self) -> float:
        """Return 0: the worker does the work of the store."""
        return 0.0

    def version(self) -> str:
        """Return the version of the `sqlite3` module's library."""
        return f"SQLite {sqlite3.sqlite_version} (dibs, sqlite3, Huey, potatoq, litequeue; taskito brings its own)"

    def close(self) -> None:
        """Do nothing: whoever made the folder removes it."""


class PostgreSQL(Server):
    """One server with the default durability and memory, and a database for each measurement."""

    def __init__(self, **settings: str) -> None:
        self._stack = contextlib.ExitStack()
        self._node = self._stack.enter_context(
            PostgresNode(fsync="on", full_page_writes="on", shared_buffers="128MB", **settings)
        )
        self._databases = 0

    def fresh(self, directory: Path) -> str:  # noqa: ARG002
        """Create a database, and write what earlier measurements left in memory to disk."""
        self._databases += 1
        name = f"bench{self._databases}"
        self._node.sql(f"CREATE DATABASE {name}")
        self._node.sql("CHECKPOINT")
        return self._node.url(name, user="postgres")

    def release(self, place: str) -> None:
        """Drop the database."""
        self._node.sql(f"DROP DATABASE {place.rpartition('/')[2]} WITH (FORCE)")

    def analyze(self, place: str) -> None:
        """Vacuum and analyse the tables, as autovacuum would. Without statistics, the planner chooses badly."""
        with psycopg.connect(place, autocommit=True) as connection:
            for schema, table in connection.execute(_FILLED_TABLES).fetchall():
                connection.execute(SQL("VACUUM ANALYZE {}").format(Identifier(schema, table)))

    def cpu_seconds(self) -> float:
        """Add up the server and its backends."""
        return cpu_seconds(int((self._node.directory / "data" / "postmaster.pid").read_text().split()[0]))

    def version(self) -> str:
        """Ask the server."""
        return f"PostgreSQL {self._node.sql('SHOW server_version')[0][0].split()[0]}, with its default durability"

    def close(self) -> None:
        """End the server and remove its data."""
        self._stack.close()


class RabbitMQ(Server):
    """One node as it comes, but for its name, its ports and its folder; a virtual host for each measurement."""

    def __init__(self, folder: Path) -> None:
        self._node = Node(folder, vm_flags="")
        self._node.start()
        self._hosts = 0
        self._released: list[str] = []

    def fresh(self, directory: Path) -> str:  # noqa: ARG002
        """Make a virtual host and delete those that were released."""
        self._hosts += 1
        name = f"bench{self._hosts}"
        delete = "".join(_DELETE_VHOST.format(name=old) for old in self._released)
        self._released.clear()
        self._node.eval(delete + _ADD_VHOST.format(name=name))
        return f"{self._node.url}{name}"

    def release(self, place: str) -> None:
        """Have the next call of `fresh` delete it."""
        self._released.append(place.rpartition("/")[2])

    def cpu_seconds(self) -> float:
        """Return the time of the Erlang VM."""
        return cpu_seconds(int(self._node.pid_file.read_text()))

    def version(self) -> str:
        """Ask the node."""
        return f"RabbitMQ {self._node.ctl('version').strip()}, one node, configured as it comes"

    def close(self) -> None:
        """Kill it: nobody needs its data any more."""
        self._node.kill()


class Redis(Server):
    """A redis-server that syncs each write before it answers."""

    _OPTIONS = ("--appendonly", "yes", "--appendfsync", "always", "--save", "", "--bind", "127.0.0.1")

    def __init__(self, folder: Path) -> None:
        program = shutil.which("redis-server")
        if program is None:
            raise FileNotFoundError(
                "No redis-server: run `apt-get install redis-server`, or leave out the queues on Redis."
            )
        folder.mkdir(parents=True, exist_ok=True)
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self._port: int = probe.getsockname()[1]
        command = [program, "--port", str(self._port), "--dir", str(folder), *self._OPTIONS]
        self._process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        #: The databases that nobody uses; it has 16.
        self._free = list(range(16))
        try:
            self._wait_ready()
        except BaseException:
            self.close()
            raise

    def fresh(self, directory: Path) -> str:  # noqa: ARG002
        """Empty one of the databases that are free."""
        number = self._free.pop()
        self._ask(f"SELECT {number}\r\nFLUSHDB")
        return f"redis://127.0.0.1:{self._port}/{number}"

    def release(self, place: str) -> None:
        """Have the next call of `fresh` use it."""
        self._free.append(int(place.rpartition("/")[2]))

    def cpu_seconds(self) -> float:
        """Return the time of the server."""
        return cpu_seconds(self._process.pid)

    def version(self) -> str:
        """Ask the server."""
        found = [line for line in self._ask("INFO server").splitlines() if line.startswith("redis_version:")]
        return f"Redis {found[0].partition(':')[2]}, {' '.join(self._OPTIONS[:4]).replace('--', '')}"

    def close(self) -> None:
        """Kill it: nobody needs its data any more."""
        self._process.kill()
        self._process.wait()

    def _wait_ready(self) -> None:
        deadline = time.monotonic() + _READY_WITHIN
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"redis-server did not answer on port {self._port} within {_READY_WITHIN:.0f} s.")
            time.sleep(0.05)

    def _is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return self._ask("PING") == "+PONG\r\n"
        return False

    def _ask(self, command: str) -> str:
        with socket.create_connection(("127.0.0.1", self._port), timeout=30) as line:
            line.sendall(f"{command}\r\n".encode())
            return line.recv(65536).decode()
