"""The forecast in the pane of queues."""

from msgspec.structs import replace

from dibs.ledger.forecast import Forecast
from dibs.tools.top.cells import unstyled
from dibs.tools.top.panes import body
from tests.tools.top.views import busy


def test_the_forecast_is_a_column_if_there_is_room_and_always_in_the_details():
    forecasts = {"default": Forecast(queue="default", trend="shrinks", text="empty in 14 min")}
    view = busy(snapshot=replace(busy().snapshot, forecasts=forecasts))

    wide, narrow = body("queues", view, 120), body("queues", view, 80)

    assert wide.heads.endswith("consumers  forecast")
    assert unstyled(wide.rows[0].line).endswith("1  empty in 14 min")
    assert "forecast" not in narrow.heads
    assert narrow.rows[0].detail == "queue default · empty in 14 min"
