"""The commands and features that a developer uses beside the README's."""

import re
import sys
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

from dibs.cli.output import formatting
from dibs.dashboard import wording
from tests.platforms.project import IS_WINDOWS, has_ended
from tests.support.waiting import TIMEOUT, until

TASKS = """
import os
from dibs import Dibs

app = Dibs()

@app.task
def say(text: str) -> int:
    print("first version:", text, flush=True)
    return os.getpid()
"""


def test_the_demo_loses_no_job_and_leaves_nothing_behind(project):
    output = project.run("dibs", "demo", code=None, TMPDIR=str(project.folder))

    table = dict(re.findall(r"^\W*([a-z]+(?: [a-z]+)*) +(\d+)", output, re.MULTILINE))
    expected = {"enqueued": "24", "done": "24", "lost": "0", "run twice": "1", "left over": "0"}
    assert {name: table.get(name) for name in expected} == expected, output
    assert "continued at item" in output
    # A busy machine can break the two limits of time.
    assert re.search(r"All guarantees held|BROKEN: (kill to rerun|dispatch delay|, )+\.", output), output
    assert list(project.folder.iterdir()) == []


def test_the_dashboard_shows_a_job_and_stops_at_ctrl_c(project):
    project.write("tasks.py", TASKS)
    job = project.call("send", "mail", "hello", "--url", "sqlite:///dibs.db").split()[-1]
    # The registry of many Windows machines has this entry.
    project.write("served.py", "import mimetypes, tasks\nmimetypes.add_type('text/plain', '.js')\napp = tasks.app")
    server = project.start("dibs", "dashboard", "--app", "served:app", "--bind", "127.0.0.1:0", ready="Ctrl-C")
    [(address, link)] = re.findall(r"http://(\S+)(/\S+) shows", server.output)
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor())

    def get(path):
        with browser.open(f"http://{address}{path}", timeout=TIMEOUT) as response:
            return response.headers.get_content_type(), response.read().decode()

    assert "mail" in get(link)[1]
    assert "hello" in get(f"/find?id={job}")[1]
    assert get("/static/dibs.js")[0] == "text/javascript"
    assert "is taken by another program" in project.run("dibs", "dashboard", "--bind", address, code=1)
    server.press_ctrl_c()
    assert server.wait() in (0, 130)
    assert "Traceback" not in server.output


def test_a_time_that_stands_for_never_is_shown_as_a_distant_date():
    never = 253_402_300_799_000

    shown = [formatting.clock(never), formatting.iso(never, None), wording.clock(never), wording.moment(never)]

    assert all(re.search(r"[29]999-12-3[01]", text) for text in shown), shown


def test_a_worker_reloads_and_prints_to_an_output_that_is_not_utf_8(project):
    project.write("tasks.py", TASKS)
    worker = project.start("dibs", "worker", "tasks:app", "--reload", "-p", "1", PYTHONIOENCODING="cp437")

    project.write("tasks.py", TASKS.replace("first", "changed"))
    worker.wait_for("worker ready", times=2)
    job = project.run("dibs", "enqueue", "tasks:app.say", '"日本"').strip()

    worker.wait_for(r"changed version: \u65e5\u672c")
    assert r"\u65e5\u672c" in project.run("dibs", "job", job, PYTHONIOENCODING="cp437")
    worker.press_ctrl_c()
    assert worker.wait() == 0


def test_an_embedded_worker_ends_with_its_block_and_with_its_host(project):
    project.write("tasks.py", TASKS)
    script = """
import os
from tasks import app, say

with app.worker(processes=1):
    print("executor", say.enqueue("a").result(), flush=True)
with app.worker(processes=1):
    print("executor", say.enqueue("b").result(), flush=True)
    os._exit(0)
"""

    host = project.start("python", "-c", script, ready="executor ")

    assert host.wait() == 0
    first, second = map(int, re.findall(r"^executor (\d+)", host.output, re.MULTILINE))
    until(lambda: has_ended(first) and has_ended(second))


def test_top_prints_a_snapshot_or_is_refused(project):
    project.call("send", "mail", "hello", "--url", "sqlite:///dibs.db")

    output = project.run("dibs", "top", code=2 if IS_WINDOWS else 0)

    refusal = "dibs: dibs top needs Linux or macOS, so use dibs dashboard or dibs queues --watch.\n"
    assert output == refusal if IS_WINDOWS else "mail" in output


if not IS_WINDOWS:

    def test_top_draws_on_a_terminal_until_q_is_pressed(project):
        project.call("send", "mail", "hello", "--url", "sqlite:///dibs.db")
        script = """
import os, pty, sys
pid, terminal = pty.fork()
if not pid:
    os.execvp("dibs", ["dibs", "top"])
screen = b""
while b"mail" not in screen:
    screen += os.read(terminal, 4096)
os.write(terminal, b"q")
while b"?1049l" not in screen:
    screen += os.read(terminal, 4096)
print(os.waitpid(pid, 0)[1])
"""

        assert project.run("python", "-W", "ignore", "-c", script, TERM="xterm") == "0\n"


if sys.platform != "linux":

    def test_chaos_is_refused_in_one_sentence(project):
        output = project.run("dibs", "chaos", code=2)

        assert output == "dibs: dibs chaos needs Linux, so run it in a container, or try dibs demo.\n"
