"""Opens the shop after its bad night, and keeps it running until Ctrl-C or SIGTERM.

    python -m tests.incident FOLDER [--url URL] [--namespace NAME]

The folder gets `shop.py`, the workers' logs and, without `--url`, the database. The file `env` appears there when the
shop is open. After `. FOLDER/env`, `dibs` commands reach the shop, in a time zone in which it is just after 03:00.
"""

import argparse
import importlib
import os
import shlex
import shutil
import signal
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from tests.incident.script import FLOOD_SLOTS, ORDERS_A_MINUTE, QUEUES, Script, night_zone
from tests.support.waiting import until
from tests.support.workers import Worker


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=lambda text: Path(text).resolve())
    parser.add_argument("--url")
    parser.add_argument("--namespace", default="")
    options = parser.parse_args()
    folder, zone = options.folder, night_zone()
    env = {"DIBS_URL": options.url or f"sqlite:///{folder}/shop.db", "TZ": zone.key}
    env |= {"DIBS_APP": str(folder / "shop.py"), "SHOP_NAMESPACE": options.namespace}
    os.environ.update(env)
    folder.mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("shop.py"), folder)
    sys.path.insert(0, str(folder))
    shop = importlib.import_module("shop")
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with suppress(KeyboardInterrupt), closing(shop.app), ExitStack() as stack:
        script = Script(shop, zone)
        script.record()
        hung = shop.sync_stock.enqueue("cobalt")
        workers = [stack.enter_context(_worker(folder, *each)) for each in ((QUEUES, 4), (["exports"], FLOOD_SLOTS))]
        for worker in workers:
            worker.wait_ready()
        script.catch_up()
        until(lambda: hung.info().status == "running")
        (folder / "env.new").write_text("".join(f"export {name}={shlex.quote(env[name])}\n" for name in env))
        (folder / "env.new").rename(folder / "env")
        print(f"The shop is open. In another shell: . {folder}/env", flush=True)
        while True:
            shop.app.enqueue_many(script.order())
            time.sleep(60 / ORDERS_A_MINUTE)


def _worker(folder, queues, slots):
    arguments = ("shop:app", "-p1", f"-c{slots}", *(f"-q{queue}" for queue in queues))
    return Worker(*arguments, directory=folder / "logs", env={}, cwd=folder)


if __name__ == "__main__":
    main()
