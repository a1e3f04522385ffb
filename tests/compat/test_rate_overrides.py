"""A rate that is set by hand keeps its period, which version 0.3.0 ignores."""

from contextlib import closing

import pytest

from dibs import Dibs
from dibs.model.keys import Terms
from dibs.model.message import new_id
from tests.compat.versions import Version
from tests.conformance.gated import Shop

SET_AGAIN = """
import sys, dibs
app = dibs.Dibs(namespace=sys.argv[1])
rate = app.broker.gate.rate_overrides()["api"]
app.broker.gate.override_rate("api", rate)
print(rate)
app.close()
"""


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_a_rate_keeps_its_period_until_the_released_version_sets_it(shared_world, tmp_path):
    namespace, rate = f"t{new_id()[-12:]}", 0.000_01 / 3
    old = Version("old", tmp_path, {"DIBS_URL": shared_world.url}, "0.3.0")

    with closing(Dibs(shared_world.url, namespace=namespace)) as app, closing(Shop(app)) as shop:
        app.broker.gate.override_rate("api", rate, 4000)
        shop.consume(api=Terms(rate=5))
        shop.until(lambda: shop.info("api").rate == pytest.approx(rate / 4))
        assert app.broker.gate.rate_periods() == {"api": 4000}

        assert float(old.python("-c", SET_AGAIN, namespace)) == rate

        shop.until(lambda: shop.info("api").rate == rate)
        assert app.broker.gate.rate_periods() == {}
