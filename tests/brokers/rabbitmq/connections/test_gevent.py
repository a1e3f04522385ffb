"""A producer in a process that gevent has patched."""

import subprocess
import sys
from contextlib import closing

from tests.support.waiting import TIMEOUT
from tests.support.worlds_rabbitmq import RabbitWorld

SCRIPT = """
from gevent import monkey; monkey.patch_all()
import asyncio, sys, gevent, greenlet
from dibs import Dibs, UsageError

app, seen = Dibs(sys.argv[1], namespace=sys.argv[2]), set()
task = app.task(name="work")(lambda: None)

def look():
    while True:
        seen.add(asyncio._get_running_loop())
        gevent.sleep(0)

gevent.spawn(look)
job = task.enqueue()
try:
    job.status()
except UsageError as error:
    print("gthread" in str(error))
app.close()
print(seen, greenlet.gettrace())
"""


def test_no_other_greenlet_sees_the_connections_loop(rabbit_node):
    url = rabbit_node.url.replace("127.0.0.1", "localhost")  # the lookup switches greenlets inside a coroutine

    with closing(RabbitWorld(rabbit_node)) as world:
        command = [sys.executable, "-c", SCRIPT, url, world.namespace]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    assert (ran.stdout, ran.stderr) == ("True\n{None} None\n", "")


def test_a_coroutine_can_make_a_blocking_enqueue(rabbit_node):
    script = SCRIPT.partition("def look")[0] + "task.enqueue()\n"
    script += "async def view(): task.enqueue()\nasyncio.run(view())\napp.close()"

    with closing(RabbitWorld(rabbit_node)) as world:
        command = [sys.executable, "-c", script, rabbit_node.url, world.namespace]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    assert (ran.returncode, ran.stderr) == (0, "")
