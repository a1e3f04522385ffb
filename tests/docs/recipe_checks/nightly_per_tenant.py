"""Five nights with a change of the clocks, an outage and a departure."""

from datetime import UTC, date, datetime, timedelta

from reports import REPORTS, TENANTS, app, daily_report, sync_schedules

from dibs.testing import Sandbox


def days(tenant: str) -> list[int]:
    return sorted(day.day for name, day in REPORTS if name == tenant)


with Sandbox(failures="raise") as sandbox:
    sandbox.now = datetime(2026, 3, 27, 13, tzinfo=UTC)
    sync_schedules.enqueue()

    # Berlin has no 02:30 on 29 March, because its clocks go forward. The report still runs.
    sandbox.advance(timedelta(days=2))
    assert days("acme") == days("globex") == [27, 28]

    # The workers are down for two nights. Afterwards, each missed day gets its report.
    sandbox.advance(timedelta(days=2), run=False)
    sandbox.drain()
    assert days("acme") == days("globex") == [27, 28, 29, 30]

    # Globex leaves.
    del TENANTS["globex"]
    sync_schedules.enqueue()
    sandbox.advance(timedelta(days=1))
    assert days("acme") == [27, 28, 29, 30, 31]
    assert "report-globex" not in app.schedules
    assert len(sandbox.enqueued(daily_report)) == len(REPORTS) == 9  # one job per report

    # An earlier day, by hand.
    daily_report.enqueue("acme", date(2026, 3, 1))
    sandbox.drain()
    assert REPORTS["acme", date(2026, 3, 1)] == "Sales of acme on 2026-03-01"
