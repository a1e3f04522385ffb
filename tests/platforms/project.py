"""A user's folder, and the programs that the user runs in it."""

import io
import os
import re
import signal
import subprocess
import sys
import sysconfig
from contextlib import ExitStack, chdir, redirect_stdout, suppress
from pathlib import Path
from unittest import mock

import psutil

from dibs.cli.main import main
from tests.support.waiting import TIMEOUT, until

ROOT = Path(__file__).parents[2]
IS_WINDOWS = sys.platform == "win32"
#: By scheme.
SERVERS = {url.partition(":")[0]: url for url in os.environ.get("DIBS_TEST_URLS", "").split()}
SCRIPTS = Path(sysconfig.get_path("scripts"))

#: Presses Ctrl-C in the console of a process. All programs in that console get it.
_CTRL_C = """
import ctypes, sys
kernel = ctypes.windll.kernel32
kernel.FreeConsole()
kernel.SetConsoleCtrlHandler(None, True)
sys.exit(not (kernel.AttachConsole(int(sys.argv[1])) and kernel.GenerateConsoleCtrlEvent(0, 0)))
"""


class Project(ExitStack):
    """A folder with an activated environment. No program outlives it."""

    def __init__(self, folder):
        super().__init__()
        folder.mkdir()
        self.folder = folder
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("DIBS_")}
        self.environment["PATH"] = f"{SCRIPTS}{os.pathsep}{os.environ['PATH']}"
        self._logs = 0

    def write(self, name, text):
        (self.folder / name).write_text(text, encoding="utf-8")

    def has(self, name):
        return (self.folder / name).exists()

    def run(self, program, *arguments, code=0, **variables):
        """Run a program of the environment, and return its output."""
        return self._finish([SCRIPTS / program, *arguments], code, variables)

    def call(self, *arguments):
        """Run a command of dibs in this process, which saves seconds under Wine. It must not import an app."""
        output = io.StringIO()
        with chdir(self.folder), mock.patch.dict(os.environ, self.environment, clear=True), redirect_stdout(output):
            assert main(arguments) == 0
        return output.getvalue()

    def paste(self, line, *, code=0):
        """Run a line in the system's shell, and return its output."""
        return self._finish(line, code, {})

    def _finish(self, command, code, variables):
        ran = subprocess.run(
            command,
            shell=isinstance(command, str),
            cwd=self.folder,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=2 * TIMEOUT,
            check=False,
        )
        assert code is None or ran.returncode == code, ran.stdout
        return ran.stdout

    def start(self, program, *arguments, ready="worker ready", **variables):
        """Start a program of the environment in its own terminal, and wait until it prints `ready`."""
        self._logs += 1
        log = self.folder.parent / f"{self._logs}.log"
        started = Program([SCRIPTS / program, *arguments], self.folder, self.environment | variables, log)
        self.callback(started.close)
        started.wait_for(ready)
        return started


class Program:
    """A running program, with its output in a file."""

    def __init__(self, command, folder, environment, log):
        self._log = log
        terminal = {"creationflags": subprocess.CREATE_NO_WINDOW} if IS_WINDOWS else {"start_new_session": True}
        with log.open("wb") as file:
            self.process = subprocess.Popen(
                command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **terminal
            )

    @property
    def output(self):
        return self._log.read_text(errors="replace")

    @property
    def supervisor(self):
        """On Windows, the process that was started is only a launcher."""
        return psutil.Process(int(re.findall(r"worker ready worker=\S+:(\d+)", self.output)[-1]))

    def wait_for(self, text, *, times=1):
        until(lambda: self.output.count(text) >= times or self.process.poll() is not None)
        assert self.output.count(text) >= times, self.output

    def press_ctrl_c(self):
        if IS_WINDOWS:
            subprocess.run([sys._base_executable, "-S", "-c", _CTRL_C, str(self.process.pid)], check=True)
        else:
            os.killpg(self.process.pid, signal.SIGINT)

    def wait(self):
        return self.process.wait(TIMEOUT)

    def close(self):
        if self.process.poll() is None:
            with suppress(psutil.NoSuchProcess):
                for child in psutil.Process(self.process.pid).children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        child.kill()
            self.process.kill()
        self.process.wait()
        print(ascii(self.output).replace("\\n", "\n"))  # pytest shows it after a failure


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
