"""A pytest plugin that ends the output with the cause of a test process's crash: its signal and its stack."""

import faulthandler
import signal
import subprocess
import tempfile
from collections import defaultdict, deque

import pytest

_FRAMES = 10


def pytest_configure(config):
    if config.getoption("numprocesses", None) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Crashes())


def pytest_sessionstart(session):
    if path := getattr(session.config, "workerinput", {}).get("stack_file"):
        file = open(path, "w")  # noqa: SIM115, PTH123 -- open until the process ends
        session.config.add_cleanup(file.close)
        session.config.add_cleanup(faulthandler.disable)
        faulthandler.enable(file)


class Crashes:
    """Runs in the controlling process."""

    def __init__(self):
        self._files = {}
        self._finished = defaultdict(lambda: deque(maxlen=2))
        self._lines = []

    def pytest_configure_node(self, node):
        self._files[node] = tempfile.NamedTemporaryFile("r", prefix="dibs-stack-")  # noqa: SIM115
        node.config.add_cleanup(self._files[node].close)
        node.workerinput["stack_file"] = self._files[node].name

    def pytest_runtest_logreport(self, report):
        if report.when == "teardown":
            self._finished[getattr(report, "node", None)].append(report.nodeid)

    def pytest_testnodedown(self, node, error):
        if error:
            dump = self._files[node].read()
            stack = dump[max(0, dump.find("Current thread")) :].partition("\n\n")[0]
            self._lines.append(f"Test process {node.gateway.id} {_describe_end(node.gateway._io.popen)}: {error}")
            self._lines += [f"It had finished {name}" for name in self._finished[node]]
            self._lines += stack.splitlines()[: 1 + _FRAMES]
            if dump:
                node.config.get_terminal_writer().line(f"\n{dump}")

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter):
        for line in self._lines:
            terminalreporter.write_line(line)


def _describe_end(process):
    try:
        code = process.wait(5)
    except subprocess.TimeoutExpired:
        return "closed its connection"
    return f"was killed by signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exited with status {code}"
