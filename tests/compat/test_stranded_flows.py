"""Version 0.4.0 made dead letters of waiting children when their parent's limit moved to them."""

from contextlib import closing

import pytest

from dibs import Dibs
from tests.compat.versions import Version
from tests.support.waiting import until

APP = """
import dibs
app = dibs.Dibs(namespace={!r})
limits = {{{!r}: dibs.Limit("supplier", running=1, covers_children=True)}}

@app.task(name="page", queue="pages", limit=limits.get("page"))
def page() -> None: ...

@app.task(name="sync", limit=limits.get("sync"))
def sync() -> None:
    return page.prepare().output
"""


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_a_replay_heals_a_flow_that_a_moved_limit_has_stranded(shared_world, tmp_path):
    namespace = getattr(shared_world, "namespace", "")
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    for module, task in (("before", "sync"), ("after", "page")):
        (tmp_path / f"{module}.py").write_text(APP.format(namespace, task))
    old, new = (Version(release, tmp_path, variables) for release in ("0.4.0", None))

    def has_status(status):
        return old.python("-c", "from before import app; print(app.job('sync').status())") == f"{status}\n"

    old.python("-c", "from before import sync; sync.using(id='sync').enqueue()")
    with old.worker("before:app", "-q", "default"):
        until(lambda: has_status("pending"))
    with old.worker("after:app"):
        until(lambda: has_status("dead"))

    with new.worker("after:app"), closing(Dibs(shared_world.url, namespace=namespace)) as app:
        until(lambda: app.control.replay(queue="pages"))
        until(lambda: app.job("sync").status() == "done")
