"""Only `dibs.system` and `dibs.tools.chaos` use the parts of the operating system that are not portable."""

import ast
import re
import subprocess
import sys

import pytest

from tests.support.source_imports import MODULES, all_imports, belongs_to

EXEMPT = ("dibs.system", "dibs.tools.chaos")
MODULES_OF_POSIX = {"fcntl", "termios", "tty", "pty", "resource", "pwd", "grp", "_posixsubprocess"}
#: By module, the names that macOS or Windows lacks, or gives another meaning.
NAMES = {
    "os": r"register_at_fork|fork\w*|exec\w+|posix_\w+|sched_\w+|pidfd_\w+|eventfd\w*|wait(id|3|4|pid)?|kill(pg)?"
    r"|[gs]et(e?[ug]id|pgid|pgrp|sid|ppid)|uname|sysconf|mkfifo|pipe2?|pread|pwrite|fdatasync|f?statvfs|[fl]?chown"
    r"|fchdir|lockf|major|minor|O_(CLOEXEC|NONBLOCK|NOFOLLOW|DIRECTORY|PATH|ASYNC)",
    "select": r".*",
    "signal": r"SIG(?!INT$|TERM$|_).*|pthread_\w+|[gs]etitimer|alarm|pause|sig(wait|timedwait|interrupt)\w*",
    "socket": r"send_fds|recv_fds|AF_UNIX",
    "time": r"clock_\w+|CLOCK_\w+|tzset",
    "ctypes": r"CDLL|cdll",
}
KEYWORDS = {"pass_fds", "start_new_session", "preexec_fn", "process_group"}
PATH = re.compile(r"/(proc|sys)(/|$)")


def uses_in(source):
    """Return the line and the name of each use that is not portable."""
    found = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names):
                used = [alias.name for alias in names if alias.name in MODULES_OF_POSIX]
            case ast.ImportFrom(module=module, names=names):
                used = [f"{module}.{alias.name}" for alias in names if is_unportable(module, alias.name)]
            case ast.Attribute(value=ast.Name(id=module), attr=name) if module in NAMES:
                used = [f"{module}.{name}"] if is_unportable(module, name) else []
            case ast.keyword(arg=name) if name in KEYWORDS:
                used = [name]
            case ast.Constant(value=str(text)) if PATH.match(text):
                used = [text]
            case _:
                used = []
        found += [(node.lineno, name) for name in used]
    return found


def is_unportable(module, name):
    return module in MODULES_OF_POSIX or (module in NAMES and re.fullmatch(NAMES[module], name) is not None)


def test_only_system_and_chaos_use_what_is_not_portable():
    wrong = [
        f"{module}, line {line}: {name}"
        for module, path in MODULES.items()
        if not any(belongs_to(module, package) for package in EXEMPT)
        for line, name in uses_in(path.read_text())
    ]

    assert not wrong, "Use or extend dibs.system:\n" + "\n".join(wrong)


@pytest.mark.parametrize(
    "source",
    [
        "def f():\n    import fcntl",
        "from termios import tcgetattr",
        "from select import poll",
        "os.register_at_fork(before=f)",
        "signal.signal(signal.SIGHUP, f)",
        "ctypes.CDLL(None).prctl(1, 9)",
        "Path(f'/proc/{pid}/stat')",
        "Popen(command, start_new_session=True)",
    ],
)
def test_the_check_finds_each_kind_of_use(source):
    assert len(uses_in(source)) == 1


def test_system_imports_nothing_else_from_dibs():
    inside = [found for found in all_imports() if belongs_to(found.importer, "dibs.system")]
    of_dibs = [found for found in inside if belongs_to(found.imported, "dibs")]

    assert [str(found) for found in of_dibs if not belongs_to(found.imported, "dibs.system")] == []


def test_import_and_enqueue_to_memory_need_neither_fcntl_nor_fork():
    script = f"""
import os, sys
import subprocess  # it chooses its own implementation by the platform
sys.modules.update(dict.fromkeys({sorted(MODULES_OF_POSIX)}))
del os.register_at_fork, os.fork

import dibs

app = dibs.Dibs("memory://")

@app.task(name="add")
def add(a: int, b: int) -> int:
    return a + b

print(add.enqueue(1, 2).info().status)
"""

    ran = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)

    assert (ran.stdout, ran.stderr) == ("ready\n", "")
