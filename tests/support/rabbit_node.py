"""A RabbitMQ node of the test run's own: on a free port, in a temporary directory, without epmd, as any user.

The pid that is started is the Erlang VM itself, so a SIGKILL hits the broker as a power cut of the process would.
Nothing of the machine's own RabbitMQ (environment, configuration, cookie) reaches it.
"""

import contextlib
import itertools
import json
import os
import random
import re
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType

import pika

from tests.support.rabbit_releases import RELEASE, Release
from tests.support.waiting import until

_READY_WITHIN = 90.0
#: What lets a node watch its memory where no /proc is mounted.
_WITHOUT_PROC = "vm_memory_calculation_strategy = allocated\ntotal_memory_available_override_value = 4GB\n"
#: Several nodes share a machine. By default each would bind its busiest thread to the same core.
#: The last two flags save wake-ups and garbage collections.
_SMALL_VM = "+S 1:1 +SDio 2 +stbt u +P 65536 +IOs false +hms 2586"
#: An Erlang VM that spins gives its turns away, and hardly advances on a busy machine. The server sets these itself.
_NO_SPINNING = "+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none"
#: Queues that tests may leave behind. Each costs the node work while it is idle, and at each restart.
_MOST_QUEUES = 150
#: How many processes on one machine can have ports of their own.
_SHARES = 50
#: What RabbitMQ logs if it cannot bring itself, a virtual host or a queue back from its files.
_FAILED_RECOVERY = re.compile("BOOT FAILED|Unable to recover vhost|quorum queue .* could not be (re)?started")
_PRELOAD = Path(__file__).with_name("rabbit_preload.erl")
_AMQP_HEADER = b"AMQP\x00\x00\x09\x01"
_METHOD_FRAME = b"\x01"


class Node:
    """One RabbitMQ node. `start`, `kill` and `stop` may follow each other in any order, on the same data."""

    def __init__(
        self,
        directory: Path,
        *,
        release: Release = RELEASE,
        config: str = "",
        has_management: bool = False,
        has_streams: bool = True,
        vm_flags: str = _SMALL_VM,
    ) -> None:
        """Choose the ports.

        Args:
            directory: where all of its files go; kept between starts. A node in a chroot cannot see it and uses
                a temporary one there.
            release: the installation to run.
            config: further lines for rabbitmq.conf.
            has_management: serve the management API too, at the port plus 10,000.
            has_streams: have streams, which only RabbitMQ 3 can be without.
            vm_flags: for the Erlang VM.
        """
        self.port = _free_port()
        #: How often it was started.
        self.starts = 0
        self._dist_port = _free_port()
        self._name = f"dibs{self.port}@localhost"
        self._release = release
        self._root = root = release.root
        if root != Path("/"):
            directory = Path(tempfile.mkdtemp(dir=root / "tmp", prefix="dibs-"))
        self._directory = directory
        self._log = directory / "log" / f"{self._name}.log"
        self._log_start = 0
        self._cookie = secrets.token_hex(20)
        #: The directory as the node itself sees it.
        self._home = Path("/") / directory.relative_to(root)
        self._config = config
        self._vm_flags = vm_flags
        self._was_killed = False
        self._has_management = has_management
        self._has_streams = has_streams
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        """The URL for `connect`."""
        return f"amqp://guest:guest@127.0.0.1:{self.port}/"

    @property
    def management_url(self) -> str:
        """The address of the management API, if the node has it."""
        return f"http://127.0.0.1:{self.port + 10000}"

    @property
    def pid_file(self) -> Path:
        """Where the running node has written its process id."""
        return self._directory / "pid"

    def start(self) -> None:
        """Start the node and wait until it speaks AMQP. Does nothing where it runs."""
        if self._process is not None:
            return
        if not self._release.version:
            raise FileNotFoundError(f"No RabbitMQ in {self._release.place}. Run: make servers")
        self._write_files()
        with (self._directory / "console.log").open("ab") as console:
            self._process = subprocess.Popen(
                self._command("rabbitmq-server"),
                env=self._environment() | self._preloading(),
                cwd=self._directory,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )
        self.starts += 1
        try:
            self._wait_ready(self._process)
            self.eval("ok = rabbit:await_startup().")  # the listener opens before the boot has ended
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        """Kill the node (SIGKILL) and wait until it is gone."""
        self._was_killed = True
        self._end(signal.SIGKILL)

    def freeze(self) -> None:
        """Stop the node in its tracks (SIGSTOP): its sockets stay open. `kill` ends that."""
        if self._process is not None:
            self._process.send_signal(signal.SIGSTOP)

    def stop(self) -> None:
        """Stop the node in good order and wait until it is gone."""
        self._end(signal.SIGTERM)

    def restart(self) -> None:
        """Stop RabbitMQ in good order and start it from its files. Its VM stays, which saves most of a boot."""
        with self.stopped():
            pass

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Keep RabbitMQ down for a while, in the middle of a `restart`."""
        self.eval("ok = rabbit:stop().")
        try:
            yield
        finally:
            self.eval("ok = rabbit:start().")
            self.starts += 1

    def prepare(self) -> None:
        """Make the node ready for the next test. Data that a crash may have damaged is removed, and so is clutter."""
        if self._process is None:
            shutil.rmtree(self._directory / "mnesia", ignore_errors=True)
            self.start()
            self._make_first_stream()
        elif (
            self._was_killed
            or self.has_lost_log_writer()
            or int(self.eval("rabbit_amqqueue:count().")) > _MOST_QUEUES
        ):
            with self.stopped():
                shutil.rmtree(self._directory / "mnesia")
            self._make_first_stream()
        self._was_killed = False
        self._log_start = self._log.stat().st_size if self._log.exists() else 0

    def errors(self) -> list[str]:
        """Return the warnings and errors that the node has logged since `prepare`."""
        if not self._log.exists():
            return []
        with self._log.open("rb") as log:
            log.seek(self._log_start)
            text = log.read().decode(errors="replace")
        return [line[:300] for line in text.splitlines() if "[error]" in line or "[warning]" in line]

    def failed_recovery(self) -> str | None:
        """Return the line of its log that says that it did not recover from a kill, if there is one."""
        return next(filter(_FAILED_RECOVERY.search, self.errors()), None) if self._was_killed else None

    def has_lost_log_writer(self) -> bool:
        """Tell whether the writer of quorum queues' logs has crashed since `prepare`, which restarts those queues.

        RabbitMQ 3.10 does that if a queue is deleted while its log is being truncated.
        """
        return any("Generic server ra_log_segment_writer terminating" in line for line in self.errors())

    def eval(self, code: str) -> str:
        """Evaluate Erlang code in the node and return the value. Takes milliseconds."""
        ran = subprocess.run(
            ["erl_call", "-address", f"127.0.0.1:{self._dist_port}", "-c", self._cookie, "-R", "-e"],
            input=f"{code}\n",
            env=os.environ | {"PATH": self._release.search_path},
            capture_output=True,
            text=True,
            timeout=_READY_WITHIN,
            check=False,
        )
        if not ran.stdout.startswith("{ok, "):
            raise RuntimeError(f"{code} failed: {ran.stdout}{ran.stderr}")
        return ran.stdout.removeprefix("{ok, ").removesuffix("}")

    def ctl(self, *arguments: str) -> str:
        """Run `rabbitmqctl` and return what it prints. Costs most of a second; prefer `eval`."""
        ran = subprocess.run(
            [*self._command("rabbitmqctl"), "-n", self._name, "-q", *arguments],
            env=self._environment(),
            capture_output=True,
            text=True,
            timeout=2 * _READY_WITHIN,
            check=False,
            start_new_session=True,  # Linux shares the processors by session, and this one is crowded
        )
        if ran.returncode:
            raise RuntimeError(f"rabbitmqctl {' '.join(arguments)} failed: {ran.stdout}{ran.stderr}")
        return ran.stdout

    @contextlib.contextmanager
    def user(self, name: str, *, configure: str, write: str, read: str, password: str = "secret") -> Iterator[str]:
        """Have a user with these permissions for a while; yields the URL to log in with."""
        self._call_users("add_user", name, password)
        self._call_users("set_permissions", name, "/", configure, write, read)
        try:
            yield f"amqp://{name}:{password}@127.0.0.1:{self.port}/"
        finally:
            self._call_users("delete_user", name)

    @contextlib.contextmanager
    def alarm(self) -> Iterator[None]:
        """Have a memory alarm for a while: nothing more is taken from producers."""
        self.eval("vm_memory_monitor:set_vm_memory_high_watermark(0).")
        try:
            # The process that lists the alarms has told every connection by then.
            until(lambda: "memory" in self.eval("rabbit_alarm:get_alarms()."))
            yield
        finally:
            self.eval("vm_memory_monitor:set_vm_memory_high_watermark(0.4).")

    @contextlib.contextmanager
    def message_limit(self, size: int) -> Iterator[None]:
        """Have a lower limit on messages' bytes for a while, on channels that are opened then."""
        place = "persistent_term:put(max_message_size, Size)"  # 4.x looks there, older ones into the environment
        set_to = f"application:set_env(rabbit, max_message_size, Size), {place}."
        before = self.eval("{ok, Size} = application:get_env(rabbit, max_message_size), Size.")
        self.eval(f"Size = {size}, {set_to}")
        try:
            yield
        finally:
            self.eval(f"Size = {before}, {set_to}")

    @contextlib.contextmanager
    def consumer_limit(self, count: int) -> Iterator[None]:
        """Limit the consumers of channels that are opened meanwhile. RabbitMQ before 3.13 ignores the limit."""
        self.eval(f"application:set_env(rabbit, consumer_max_per_channel, {count}).")
        try:
            yield
        finally:
            self.eval("application:set_env(rabbit, consumer_max_per_channel, infinity).")

    @contextlib.contextmanager
    def policy(self, pattern: str, definition: dict[str, int | str], *, is_operators: bool = False) -> Iterator[None]:
        """Have a policy or an operator policy for the matching queues for a while."""
        name = f'<<"/">>, <<"{secrets.token_hex(4)}">>'
        terms = {key: f'<<"{value}">>' if isinstance(value, str) else value for key, value in definition.items()}
        settings = ", ".join(f'{{<<"{key}">>, {term}}}' for key, term in terms.items())
        kind = "_op" * is_operators
        self.eval(
            f'ok = rabbit_policy:set{kind}({name}, <<"{pattern}">>, [{settings}], 0, <<"queues">>, <<"tests">>).'
        )
        try:
            yield
        finally:
            self.eval(f'ok = rabbit_policy:delete{kind}({name}, <<"tests">>).')

    @contextlib.contextmanager
    def virtual_host(self, limits: dict[str, int]) -> Iterator[str]:
        """Have a virtual host with these limits for a while; yields its URL."""
        name = secrets.token_hex(4)
        self.eval(
            f'V = <<"{name}">>, A = <<".*">>, ok = rabbit_vhost:add(V, V), '
            'ok = rabbit_auth_backend_internal:set_permissions(<<"guest">>, V, A, A, A, V), '
            f"ok = rabbit_vhost_limit:parse_set(V, {json.dumps(json.dumps(limits))}, V)."
        )
        try:
            yield self.url + name
        finally:
            self.eval(f'rabbit_vhost:delete(<<"{name}">>, <<"tests">>).')

    def close(self) -> None:
        """Kill the node for good: its data is no longer needed, and a stop takes a second."""
        self.kill()
        if self._root != Path("/"):
            shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> Node:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _make_first_stream(self) -> None:
        """Start the coordinator of streams, which exists from the first stream on, as on a server that is in use.

        If RabbitMQ 3.10 is killed right after it has started the coordinator, its streams never work again.
        """
        with contextlib.closing(pika.BlockingConnection(pika.URLParameters(f"{self.url}%2f"))) as connection:
            connection.channel().queue_declare("first", durable=True, arguments={"x-queue-type": "stream"})

    def _call_users(self, function: str, *texts: str) -> None:
        arguments = ", ".join(f"<<{json.dumps(text)}>>" for text in (*texts, "tests"))
        self.eval(f"ok = rabbit_auth_backend_internal:{function}({arguments}).")

    def _command(self, name: str) -> list[str]:
        """Return how to run a program of RabbitMQ's. It replaces what leads to it, so the pid is its own."""
        program = str(self._release.programs / name)
        if self._root == Path("/"):
            return [program]
        return ["chroot", str(self._root), "env", f"--chdir={self._home}", program]

    def _write_files(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        cookie = self._directory / ".erlang.cookie"
        if not cookie.exists():
            cookie.write_text(self._cookie)
            cookie.chmod(0o400)
        lines = f"listeners.tcp.1 = 127.0.0.1:{self.port}\nlog.console = false\nlog.file.level = warning\n"
        if self._root != Path("/"):
            lines += _WITHOUT_PROC
        if self._has_management:
            lines += f"management.tcp.port = {self.port + 10000}\nmanagement.tcp.ip = 127.0.0.1\n"
        (self._directory / "rabbitmq.conf").write_text(lines + self._config)
        plugins = "rabbitmq_management" * self._has_management
        (self._directory / "enabled_plugins").write_text(f"[{plugins}].")
        # The manual tells users to set this. Without it, a restart can hold delayed jobs for three minutes.
        advanced = "{dead_letter_worker_publisher_confirm_timeout, 2000}"
        if not self._has_streams:
            advanced += ", {forced_feature_flags_on_init, [quorum_queue]}"
        (self._directory / "advanced.config").write_text(f"[{{rabbit, [{advanced}]}}].\n")

    def _environment(self) -> dict[str, str]:
        kept = {key: value for key, value in os.environ.items() if not key.startswith(("RABBITMQ_", "ERL_"))}
        directory, port = str(self._home), str(self.port)
        no_epmd = f"-start_epmd false -erl_epmd_port {self._dist_port}"
        return kept | {
            "HOME": directory,  # the cookie is read from there
            "PATH": self._release.search_path,
            "LANG": "C.UTF-8",
            "detached": "1",  # the script then becomes the VM (exec), so our pid is the broker's
            "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_NODENAME": self._name,
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": port,
            "RABBITMQ_DIST_PORT": str(self._dist_port),
            "RABBITMQ_MNESIA_BASE": f"{directory}/mnesia",
            "RABBITMQ_LOG_BASE": f"{directory}/log",
            "RABBITMQ_CONFIG_FILE": f"{directory}/rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": f"{directory}/advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{directory}/enabled_plugins",
            "RABBITMQ_GENERATED_CONFIG_DIR": f"{directory}/gen",
            "RABBITMQ_PID_FILE": f"{directory}/pid",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": (
                f"{self._vm_flags} -kernel inet_dist_use_interface {{127,0,0,1}} {no_epmd}"
            ),
            "RABBITMQ_CTL_ERL_ARGS": f"{_NO_SPINNING} {no_epmd} -dist_listen false",
        }

    def _preloading(self) -> dict[str, str]:
        """Return the variable that halves the boot of RabbitMQ 3. Later releases load few modules, and faster."""
        is_slow = self._release.version < (4,) and self._root == Path("/")
        return {"ERL_AFLAGS": f'-run file eval "{_PRELOAD}"'} if is_slow else {}

    def _wait_ready(self, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + _READY_WITHIN
        while not self._answers():
            if process.poll() is not None:
                raise RuntimeError(f"RabbitMQ ended with {process.returncode} while starting:\n{self._console()}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"RabbitMQ did not answer within {_READY_WITHIN:.0f} s:\n{self._console()}")
            time.sleep(0.05)

    def _answers(self) -> bool:
        """Tell whether the AMQP handshake begins: the port alone is open earlier than the broker is ready."""
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=2) as line:
            line.sendall(_AMQP_HEADER)
            return line.recv(1) == _METHOD_FRAME
        return False

    def _console(self) -> str:
        return (self._directory / "console.log").read_text(errors="replace")[-4000:]

    def _end(self, sign: signal.Signals) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(sign)
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _claim_ports() -> list[int]:
    """Return ports that no other test process uses, so that none takes the port of a node that is down for a moment.

    The claim is a socket that stays bound to the first port of the share until the process ends.
    """
    for first in range(12000, 12000 + _SHARES):
        with socket.socket() as claim, contextlib.suppress(OSError):
            claim.bind(("127.0.0.1", first))
            claim.detach()
            ports = range(first + _SHARES, 22000, _SHARES)
            return random.SystemRandom().sample(ports, len(ports))
    raise RuntimeError(f"More than {_SHARES} test processes are running.")


_PORTS = itertools.cycle(_claim_ports())


def _free_port() -> int:
    """Return a port below those that the kernel gives to clients (32768 up).

    Else a client could take it while the node is down; worse, one that tries to connect to it could be given it
    as its own, and would be connected to itself.
    """
    for port in itertools.islice(_PORTS, 100):
        with socket.socket() as probe, socket.socket() as management, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            management.bind(("127.0.0.1", port + 10000))
            return port
    raise RuntimeError("No free port between 12000 and 22000.")
