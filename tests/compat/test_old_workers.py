"""A worker of the released version is named as soon as a feature that it lacks is in use."""

from contextlib import closing

from dibs import Dibs
from dibs.model.message import new_id
from tests.compat.versions import APP, Version
from tests.conformance.gated import API, work
from tests.support.waiting import until
from tests.tools.doctor.looking import found, look


def test_doctor_and_limits_name_a_worker_that_is_too_old(shared_world, tmp_path):
    url, namespace = shared_world.url, f"t{new_id()[-12:]}"
    variables = {"DIBS_URL": url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": namespace}
    old, new = (Version(name, tmp_path, variables) for name in ("old", "new"))

    def findings():
        return found(look(url, namespace=namespace)).keys() & {"versions-differ", "workers-too-old", "unreadable"}

    with old.worker(), closing(Dibs(url, namespace=namespace)) as app:
        until(lambda: findings() == {"versions-differ"})

        app.task(name="limited", limit=API)(work).enqueue(7)

        until(lambda: findings() == {"versions-differ", "workers-too-old"})
        until(lambda: "too old for unique jobs and limits" in new.dibs("limits"))
