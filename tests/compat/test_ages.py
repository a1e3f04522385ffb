"""The age of the oldest waiting job also covers what the released version enqueued."""

from contextlib import closing

from dibs import Dibs
from dibs.model.message import new_id, now_ms
from tests.compat.versions import APP, Version
from tests.support.waiting import until


def test_a_message_of_the_old_version_has_an_age(shared_world, tmp_path):
    namespace, before = f"t{new_id()[-12:]}", now_ms() - 1000
    old = Version("old", tmp_path, {"DIBS_URL": shared_world.url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": namespace})

    old.dibs("send", "plain", "text")
    after = now_ms()

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        until(lambda: before <= app.broker.ledger.ready_since(["plain"]).get("plain", 0) <= after)
