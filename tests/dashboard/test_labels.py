"""The colours of the timeline, and the labels of releases."""

from dibs.dashboard.access import Access
from dibs.dashboard.auth_middleware import Cookies
from dibs.dashboard.site import Site
from dibs.dashboard.suggestions import Target
from tests.dashboard.looking import MODES, eye
from tests.dashboard.pictures import Shop
from tests.dashboard.serving import serving

_FILLS = "keys => keys.map(key => getComputedStyle(key).fill)"
_ARE_ABOVE = """labels => labels.map(label =>
    label.getBoundingClientRect().bottom <= label.ownerSVGElement.getBoundingClientRect().top)"""


def test_each_outcome_has_its_own_colour_and_releases_are_named_above_the_bars(browser):
    shop = Shop()
    site = Site(shop, Access(), is_read_only=True, cookies=Cookies(), target=Target())
    with serving(site.app) as url, eye(browser) as tab:
        page = tab.open(url + "/?span=1h")
        for mode in MODES:
            tab.switch(mode)
            fills = page.locator("#timeline-title + .keys rect").evaluate_all(_FILLS)

            assert page.locator("text.release").evaluate_all(_ARE_ABOVE) == [True] * 4
            assert len(set(fills) - {"rgb(0, 0, 0)"}) == 8
        site.watch.close()
    shop.broker.close()
