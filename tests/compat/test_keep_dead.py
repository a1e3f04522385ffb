"""The newest release beside a worker that drops dead letters by `keep_dead`."""

import pytest

from tests.compat.releases import NEWEST
from tests.compat.versions import Version
from tests.support.letters import DAY, dead_ids, lay

APP = """
import dibs
app = dibs.Dibs(namespace={!r}{})
work = app.task(name="work")(lambda: "done")
"""


@pytest.mark.parametrize("release", [NEWEST])
def test_the_released_version_works_on_and_shows_the_drop(shared_world, tmp_path, release):
    namespace, broker = getattr(shared_world, "namespace", ""), shared_world.open()
    (tmp_path / "released.py").write_text(APP.format(namespace, ""))
    (tmp_path / "pruning.py").write_text(APP.format(namespace, f", keep_dead={DAY}"))
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))
    lay(broker, "default", 2 * DAY, 600)
    young = lay(broker, "default", 0)

    with old.worker("released:app"):
        new.dibs("worker", "pruning:app", "-p", "1", "--burst")

        assert old.python("-c", "from released import work; print(work.enqueue().result(60))") == "done\n"
    assert dead_ids(broker, "default") == young
    assert "default (older than keep_dead=1d)" in old.dibs("audit", "--app", "released:app")
