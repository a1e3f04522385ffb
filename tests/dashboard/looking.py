"""Looking at a page as somebody would: in light, in the dark, on a phone; with eyes for what must not be."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page

from tests.support.waiting import TIMEOUT

Mode = Literal["light", "dark", "phone"]
MODES: tuple[Mode, ...] = ("light", "dark", "phone")
#: Runs the rules whose findings are serious. Returning all results would cost more than checking.
_CHECK = """async (tags) => {
    const minor = axe._audit.rules.filter((rule) => !rule.enabled || ["minor", "moderate"].includes(rule.impact));
    const rules = Object.fromEntries(minor.map((rule) => [rule.id, { enabled: false }]));
    const found = await axe.run({ rules, resultTypes: ["violations"], ...(tags && { runOnly: tags }) });
    return found.violations.filter((each) => ["serious", "critical"].includes(each.impact));
}"""


class Eye:
    """One tab, and what went wrong in it."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self.complaints: list[str] = []
        self.listeners = {
            "console": lambda said: self.complaints.append(said.text) if said.type == "error" else None,
            "pageerror": lambda error: self.complaints.append(str(error)),
            "dialog": lambda dialog: self.complaints.append(f"dialog: {dialog.message}"),
        }
        for event, listener in self.listeners.items():
            page.on(event, listener)

    def open(self, url: str, status: int = 200) -> Page:
        """Load a page and see its first news come."""
        answer = self.page.goto(url)
        assert answer is not None
        assert answer.status == status, f"{url}: {answer.status}"
        return self.page

    def switch(self, mode):
        """Show the page in another mode. Modes differ in style only, so it need not be loaded again."""
        self.page.emulate_media(color_scheme="dark" if mode == "dark" else "light")
        self.page.set_viewport_size(
            {"width": 375, "height": 740} if mode == "phone" else {"width": 1280, "height": 800}
        )

    def check_modes(self):
        """Run `check` in each mode, and end in the light one."""
        for mode in reversed(MODES):
            self.switch(mode)
            self.check()

    def is_live(self) -> bool:
        """Tell whether the page gets news."""
        return self.page.locator("#live").get_attribute("data-state") == "live"

    def wait_live(self) -> Page:
        """Wait until the page gets news."""
        self.page.locator("#live[data-state=live]").wait_for()
        return self.page

    def check(self) -> None:
        """See that nothing ran that must not, and that nothing is wider than the screen."""
        assert self.complaints == []
        assert self.page.evaluate("window.hit") is None
        assert self.page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, self.page.url

    def check_access(self, *, colours_only=False) -> None:
        """See that the accessibility checker finds nothing serious, contrast included."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(Axe().axe_script)
        found = self.page.evaluate(_CHECK, ["cat.color"] if colours_only else None)
        assert not found, "\n".join(_say(self.page.url, each) for each in found)


@contextmanager
def eye(browser: Browser, mode: Mode = "light", **options: Any) -> Iterator[Eye]:
    """Lend an empty tab without cookies. A new tab is expensive, so one is reused unless there are `options`."""
    context = browser.contexts[0] if browser.contexts and not options else browser.new_context(**options)
    context.set_default_timeout(TIMEOUT * 1000)
    page = context.pages[0] if context.pages else context.new_page()
    tab = Eye(page)
    tab.switch(mode)
    try:
        yield tab
    finally:
        if options or len(context.pages) != 1:
            context.close()
        else:
            page.goto("about:blank")
            page.mouse.move(0, 0)
            context.clear_cookies()
            for event, listener in tab.listeners.items():
                page.remove_listener(event, listener)


def _say(url: str, found: dict[str, Any]) -> str:
    nodes = "\n".join(f"    {node['html'][:200]} {node['failureSummary'][:300]}" for node in found["nodes"][:4])
    return f"{url}: {found['id']}: {found['help']}\n{nodes}"


def check(tab):
    tab.wait_live()
    tab.check_modes()
    tab.check_access()
    tab.switch("dark")
    tab.check_access(colours_only=True)
