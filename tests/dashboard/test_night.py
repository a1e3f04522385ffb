"""One night in a browser. From the overview, each question takes at most three clicks, and typing."""

from contextlib import closing, contextmanager
from functools import partial

from playwright.sync_api import expect

from tests.dashboard.looking import eye
from tests.dashboard.serving import served
from tests.incident.visit import HUNG_LINE, REFUSED_MAILS, open_shop
from tests.support.waiting import until
from tests.support.worlds_sqlite import SqliteWorld

_LOGIN = {"user": "on-call", "password": "a long night"}


def log_in(tab, url):
    tab.page.goto(url)
    tab.page.get_by_label("User").fill(_LOGIN["user"])
    tab.page.get_by_label("Password").fill(_LOGIN["password"])
    tab.page.keyboard.press("Enter")
    tab.wait_live()


def has_stack(tab, job_page):
    """Tell whether the answer has a stack, and ask again if not: a stalled worker answers too late."""
    tab.page.wait_for_url(lambda url: url != job_page)
    if tab.page.locator(".stack-trace").count():
        return True
    tab.open(job_page).get_by_role("button", name="Show stack").click()
    return False


def test_the_dashboard_answers_the_questions_of_a_night(browser, tmp_path):
    with (
        closing(SqliteWorld(tmp_path)) as world,
        open_shop(world, tmp_path / "shop") as shop,
        served(shop.app, **_LOGIN) as dashboard,
        eye(browser, timezone_id=shop.env["TZ"]) as tab,
    ):
        page = tab.page
        log_in(tab, dashboard.url)

        @contextmanager
        def question():
            clicks = []

            def click(role, name, within=page, *, exact=True):
                clicks.append(name)
                within.get_by_role(role, name=name, exact=exact).click()

            tab.open(dashboard.url)
            yield click
            assert len(clicks) <= 3, clicks
            tab.check()

        with question() as click:  # What is failing, and since when?
            click("link", "Errors", page.get_by_role("banner"))
            groups = page.locator(".group")
            expect(groups).to_have_count(3)
            released = groups.filter(has_text="began with release 1.5.0")
            assert sorted(released.locator("h2").all_inner_texts()) == [
                "KeyError in shop.send_invoice",
                "TypeError in shop.send_invoice",
            ]

        with question() as click, shop.replaying_mails():
            click("link", "Errors", page.get_by_role("banner"))
            click("button", "Replay…", groups.filter(has_text="503 Service Unavailable"))
            page.get_by_label("Jobs per second").fill("20")
            click("button", "Replay", exact=False)

        with question() as click:  # Which task took the time?
            click("link", "Tasks", page.get_by_role("banner"))
            page.get_by_label("From", exact=True).fill("02:00")
            page.get_by_label("To", exact=True).fill("03:00")
            click("button", "Show")
            expect(page.locator(".understood")).to_contain_text("02:00 to 03:00")
            expect(page.locator("table.tasks tbody th").first).to_have_text("shop.reindex")

        with question() as click:  # Where does the hung job stand?
            click("link", "shop.sync_stock", page.locator("table.longest"), exact=False)
            job_page = page.locator("button", has_text="Show stack").evaluate("() => location.href")
            click("button", "Show stack")
            until(partial(has_stack, tab, job_page))
            expect(page.locator(".stack-trace")).to_contain_text(HUNG_LINE)

        with question() as click:
            click("link", "Errors", page.get_by_role("banner"))
            click("button", "Pause task shop.send_invoice", groups.filter(has_text="KeyError"))
            click("button", "Pause task")
            shop.check_paused_invoices()

        with question():  # When will the flood be over? Who replayed, and who paused?
            flooded = page.locator("table.forecasts tr", has_text="exports")
            until(lambda: shop.is_good_forecast(flooded.inner_text()))
            actions = page.locator("table.audit tbody tr", has_text=_LOGIN["user"])
            expect(actions).to_have_count(2)
            expect(actions.filter(has_text="20 per second")).to_contain_text(str(REFUSED_MAILS))
            expect(actions.filter(has_text="pause")).to_contain_text("shop.send_invoice")
