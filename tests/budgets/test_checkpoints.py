"""A tight loop of saves causes at most one write a second, as strace sees the supervisor's writes."""

import re
import subprocess
import time
from contextlib import closing

from dibs import Dibs
from dibs.model.message import new_id
from tests.budgets.programs import WATCHED, environment
from tests.support.workers import ROOT


def test_a_tight_loop_of_saves_causes_at_most_one_write_a_second(shared_world, tmp_path):
    variables, trace = environment(shared_world, new_id()), tmp_path / "trace.txt"
    with closing(Dibs(shared_world.url, namespace=variables["DIBS_TEST_NAMESPACE"])) as app:
        app.task(name="saving")(lambda seconds: None).enqueue(2.0)
    # `-b execve` leaves out the executor.
    strace = ["strace", "-f", "-b", "execve", "-qq", "-s", "65536", "-e", "sendto,sendmsg,pwrite64", "-o", trace]
    began = time.monotonic()

    subprocess.run([*strace, *WATCHED, "saves"], env=variables, cwd=ROOT, check=True)

    written = set(re.findall(r"saved-\d+\.", trace.read_text()))
    assert 1 <= len(written) <= time.monotonic() - began + 2  # the first save and the dead letter do not wait
