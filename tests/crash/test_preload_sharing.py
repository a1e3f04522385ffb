"""`--preload` with an import that leaves connections, locks and random generators behind."""

import json
import os
import re
import signal
import socket
import socketserver
import sys
import threading
from contextlib import contextmanager

import pytest

from dibs.system.inheritance import NewDescriptors
from tests.support.preloading import Shop
from tests.support.waiting import until

FALLBACK = "so each executor imports the app itself"


class Numbering(socketserver.StreamRequestHandler):
    """Records each line, and answers it with a number that only this connection has."""

    def handle(self):
        lines = []
        self.server.connections.append(lines)
        for line in self.rfile:
            lines.append(line)
            if line == b"who\n":
                self.wfile.write(b"%d\n" % id(lines))


@contextmanager
def serving(address):
    kind = socketserver.ThreadingUnixStreamServer if isinstance(address, str) else socketserver.ThreadingTCPServer
    with kind(address, Numbering) as server:
        server.connections = []
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield server
        finally:
            server.shutdown()


def run_jobs(shop, count, *flags):
    """Run each job in an executor of its own. Return what the jobs saw, and the log."""
    before = len(shop.events("job"))
    shop.enqueue(count)
    with shop.worker("-p", "1", "--max-jobs", "1", "--burst", *flags) as worker:
        assert worker.wait(120) == 0
    seen = [job.key for job in shop.events("job")[before:]]
    assert len(seen) == count, worker.log
    return seen, worker.log


@pytest.mark.parametrize("family", ["AF_INET", "AF_UNIX"])
def test_each_executor_has_its_own_connection_and_the_import_runs_once_in_each(tmp_path, family):
    with serving(("127.0.0.1", 0) if family == "AF_INET" else f"\0dibs-{id(tmp_path)}-{tmp_path.name}") as server:
        address = server.server_address
        shop = Shop(
            tmp_path,
            f"""
            import socket

            client = socket.socket(socket.{family})
            client.connect({address!r})

            def look():
                client.sendall(b"who\\n")
                return int(client.recv(100))
            """,
        )
        seen, log = run_jobs(shop, 2, "--preload", "-p", "2")

    assert len(set(seen)) == 2
    assert {job.pid for job in shop.events("job")} <= {event.pid for event in shop.events("import")}
    (warning,) = [line for line in log.splitlines() if "WARNING" in line]
    assert FALLBACK in warning
    assert warning.endswith(f"port {address[1]}" if family == "AF_INET" else tmp_path.name)


def test_databases_event_loops_and_pipes_are_named_and_keep_working(tmp_path):
    shop = Shop(
        tmp_path,
        """
        import asyncio, sqlite3, subprocess

        database = sqlite3.connect("own.db")
        database.row_factory = lambda cursor, row: {"value": row[0]}
        database.text_factory = bytes
        loop = asyncio.new_event_loop()
        echo = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

        def look():
            echo.stdin.write(b"x")
            value = database.execute("SELECT 1").fetchone()["value"]
            return echo.stdout.read(1), value, loop.run_until_complete(asyncio.sleep(0, 2))
        """,
    )

    seen, log = run_jobs(shop, 1, "--preload")

    assert seen == ["(b'x', 1, 2)"]
    assert f"open=connection to {tmp_path}/own.db; pipe; socket pair or event loop\n" in log


def test_a_connection_that_a_thread_opens_later_is_not_shared_either(tmp_path):
    with serving(("127.0.0.1", 0)) as server:
        shop = Shop(
            tmp_path,
            f"""
            import socket, threading, time

            clients = []

            def connect():
                while not os.path.exists("connect"):
                    time.sleep(0.02)
                os.remove("connect")
                clients.append(socket.create_connection({server.server_address!r}))
                note("connected")

            threading.Thread(target=connect, daemon=True).start()
            look = lambda: len(clients)
            """,
        )
        with shop.worker("--preload", "-p", "1", "--max-jobs", "1") as worker:
            worker.wait_ready()
            (tmp_path / "connect").touch()
            (connected,) = shop.wait_for("connected", 1)
            shop.enqueue(3)
            jobs = shop.wait_for("job", 3)

    assert [job.pid for job in jobs if job.key == "1"] == [connected.pid]


def test_an_app_that_can_be_imported_only_once_still_runs_its_jobs(tmp_path):
    shop = Shop(
        tmp_path,
        """
        import socket, time

        open("once", "x").close()
        pair = socket.socketpair()
        app.on_start(lambda: time.sleep(1))
        """,
    )
    shop.enqueue()

    with shop.worker("--preload", "-p", "2") as worker:
        until(lambda: "FileExistsError" in worker.log)

        assert "the others continue" in worker.log
        assert len(shop.wait_for("job", 1)) == 1


LISTENS = "held = socket.create_server('\\0' + os.environ['NAMESPACE'], family=socket.AF_UNIX)"
POOL = """
import fcntl, socket
{holding}
pool = [socket.create_connection({address!r})]
app.on_start(lambda: note("started"))

def look():
    pool[0].sendall(b"who\\n")
    return int(pool[0].recv(100))
"""


@pytest.mark.parametrize(
    "holding",
    [
        LISTENS,
        "fcntl.flock(held := open('lock', 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB)",
        "fcntl.flock(held := open('lock', 'w'), fcntl.LOCK_EX)",
    ],
    ids=["listens", "locks", "waits for a lock"],
)
def test_an_import_with_a_connection_that_cannot_run_twice_gets_one_executor_at_a_time(tmp_path, holding):
    with serving(("127.0.0.1", 0)) as server:
        shop = Shop(tmp_path, POOL.format(holding=holding, address=server.server_address))

        seen, log = run_jobs(shop, 3, "--preload", "-p", "3")

    assert len(set(seen)) == 3
    assert FALLBACK in log
    assert {event.pid for event in shop.events("started")} <= {event.pid for event in shop.events("import")}


def test_a_worker_that_stops_while_its_template_forks_warns_of_no_background_process(tmp_path):
    source = "import signal; os.register_at_fork(after_in_child=lambda: (note('forked'), signal.pause()))"
    shop = Shop(tmp_path, source)

    with shop.worker("--preload", "-p", "1") as worker:
        shop.wait_for("forked", 1)
        worker.signal(signal.SIGTERM)

        assert worker.wait() == 0
    assert "WARNING" not in worker.log


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_pool_that_the_import_closes_allows_the_fork(tmp_path, postgres_world, driver):
    url = f"postgresql+{driver}://" + postgres_world.url.partition("://")[2].partition("?")[0]
    source = f"""
import socket, sqlalchemy
{LISTENS}
engine = sqlalchemy.create_engine({url!r})

def look():
    with engine.connect() as connection:
        return connection.scalar(sqlalchemy.text("SELECT pg_backend_pid()"))

look()
engine.dispose()
"""

    seen, log = run_jobs(Shop(tmp_path, source), 3, "--preload", "-p", "3")

    assert len(set(seen)) == 3
    assert "WARNING" not in log


def test_logs_metrics_servers_and_files_do_not_prevent_the_fork(tmp_path):
    (tmp_path / "data").write_text("abc")
    with serving(("127.0.0.1", 0)) as server, socket.socket(type=socket.SOCK_DGRAM) as statsd:
        statsd.bind(("127.0.0.1", 0))
        shop = Shop(
            tmp_path,
            f"""
            import logging.handlers, socket, sqlite3, subprocess

            class Lines(logging.handlers.SocketHandler):
                def makePickle(self, record):
                    return record.getMessage().encode()

            log = logging.getLogger("shop")
            log.addHandler(Lines(*{server.server_address!r}))
            log.addHandler(logging.handlers.SysLogHandler({server.server_address!r}, socktype=socket.SOCK_STREAM))
            log.error("imported\\n")
            statsd = socket.socket(type=socket.SOCK_DGRAM)
            statsd.connect({statsd.getsockname()!r})
            listener = socket.create_server(("127.0.0.1", 0))
            socket.create_connection(listener.getsockname()).close()
            accepted = listener.accept()
            collector = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
            output = os.dup(1)
            memory = sqlite3.connect(":memory:")
            data = open("data", "rb", buffering=0)
            data.read(1)
            socket.setdefaulttimeout(60)

            def look():
                log.error("worked\\n")
                statsd.send(b"jobs:1|c")
                return data.read(1), os.get_blocking(statsd.fileno())
            """,
        )
        seen, log = run_jobs(shop, 2, "--preload")
        assert statsd.recv(100) == b"jobs:1|c"
        until(lambda: len(server.connections) >= 6)  # a server that shuts down accepts no more

    assert seen == ["(b'b', True)"] * 2
    assert len(shop.events("import")) == 1
    assert "the import" not in log
    assert sorted(b"".join(lines).count(b"worked") for lines in server.connections) == [0, 0, 1, 1, 1, 1]


def test_an_app_that_gevent_has_patched_is_forked_again_and_again(tmp_path):
    shop = Shop(tmp_path, "import gevent.monkey\ngevent.monkey.patch_all()\ngevent.sleep(0.01)")

    run_jobs(shop, 3, "--preload")

    assert len(shop.events("import")) == 1


def test_locks_of_multiprocessing_are_named(tmp_path):
    shop = Shop(tmp_path, "import multiprocessing as mp\nlock = mp.Lock()\nhidden = [mp.Semaphore()]")

    _, log = run_jobs(shop, 1, "--preload")

    assert log.count("create them in on_start locks=multiprocessing.synchronize.Semaphore,shop.lock\n") == 1


GENERATORS = """
import argparse, functools, json, random, secrets, socket, tempfile, uuid
import numpy.random as npr

assert {random.seed.__module__, random.Random.seed.__module__} == {"random"}
tempfile.TemporaryDirectory().cleanup()
generators = {"random": random, "numpy": npr}
look = lambda: json.dumps({name: each.random() for name, each in generators.items()})
"""
IN_LIBRARY = """
for name, make in ("a", random.Random), ("b", npr.default_rng), ("c", npr.RandomState):
    generators[name] = argparse.Namespace(random=make().random)
generators["d"] = argparse.Namespace(random=npr.RandomState().normal)
generators["d"].random()
"""
#: What the import does, the generators that repeat, whether the template forks, and what its warning names.
SEEDINGS = {
    "draws": ("look()", set(), True, None),
    "constant": ("random.seed(7), npr.seed(7), look()", {"random", "numpy"}, False, "random,numpy.random"),
    "computed": ("random.seed(uuid.uuid4().hex)", set(), False, "random"),
    "computed-numpy": ("npr.seed(secrets.randbelow(10**9))", set(), False, "numpy.random"),
    "restored": ("state = random.getstate(); random.seed(7); random.setstate(state)", set(), True, None),
    "variables": (
        "generators.update(a=(a := npr.default_rng()), b=(b := random.Random(7)))",
        {"b"},
        False,
        "shop.a,shop.b",
    ),
    "hidden": ("generators['own'] = random.Random()", set(), False, "random.Random"),
    "constant in an object": (
        "class Own:\n    def __init__(self): self.random = random.Random(7).random\ngenerators['own'] = Own()",
        {"own"},
        False,
        "random.Random",
    ),
    "constant in a cache": (
        "own = functools.cache(lambda: random.Random(7)); own(); look = lambda: json.dumps({'own': own().random()})",
        {"own"},
        False,
        "random.Random",
    ),
    "of a library": (
        IN_LIBRARY,
        set(),
        True,
        "numpy.random._generator.Generator,numpy.random.mtrand.RandomState,random.Random",
    ),
    "listening": (
        f"random.seed(7); generators['own'] = random.Random(); {LISTENS}",
        {"random"},
        False,
        "random,random.Random",
    ),
    "any port": ("random.seed(7); metrics = socket.create_server(('127.0.0.1', 0))", {"random"}, False, "random"),
}


@pytest.mark.parametrize(("seeding", "repeated", "forks", "named"), SEEDINGS.values(), ids=SEEDINGS)
def test_random_numbers_are_as_without_preload_or_differ_between_executors(tmp_path, seeding, repeated, forks, named):
    shop = Shop(tmp_path, GENERATORS + seeding)

    seen, log = run_jobs(shop, 2, "--preload")

    first, second = map(json.loads, seen)
    assert {name for name in first if first[name] == second[name]} == repeated
    assert {job.pid for job in shop.events("job")}.isdisjoint(event.pid for event in shop.events("import")) == forks
    assert re.findall("generators=(.*)", log) == ([named] if named else [])


def test_a_socket_is_never_non_blocking_while_it_is_inspected():
    descriptors, modes = NewDescriptors(), set()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        socket.setdefaulttimeout(60)
        sys.setprofile(lambda *_: modes.add(os.get_blocking(listener.fileno())))  # as another thread could
        try:
            descriptors.find_channels(without=())
        finally:
            sys.setprofile(None)
            socket.setdefaulttimeout(None)

    assert modes == {True}
