"""Renders a page's address as HTML: the whole page, or only its live blocks.

If the page's filters are refused, it shows their form again, with the typed values and the reason.
"""

import datetime as dt
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple, get_args
from urllib.parse import quote

import msgspec
from jinja2 import Environment, PackageLoader, StrictUndefined, Template

from dibs.dashboard.assets import fingerprint_assets
from dibs.dashboard.filters import Filters
from dibs.dashboard.once import new_field
from dibs.dashboard.page import PRESETS, BadRange, PageSpec, Query, Shown
from dibs.dashboard.pages import PAGES
from dibs.dashboard.pages.jobs import AGES
from dibs.dashboard.source import DataSource
from dibs.dashboard.suggestions import Target
from dibs.dashboard.wording import FILTERS
from dibs.dashboard.zones import showing
from dibs.outcome import Reason

#: Template blocks whose names have this prefix are updated while the page is open.
LIVE = "live"
_LAYOUT, _BAD_FILTER = "layout.html", "bad_filter.html"
#: The pages that `filter_form.html` has a form for.
FILTERED = frozenset({"/", "/tasks", "/errors", "/jobs", "/dead"})


class PageView(NamedTuple):
    """A page with its query. Viewers of the same content have equal values."""

    path: str
    query: Query
    #: Under which path the dashboard is mounted; "" for none.
    root: str
    #: The browser's time zone. None: it is unknown, and the server's is used.
    zone: dt.tzinfo | None = None

    @property
    def page(self) -> PageSpec:
        """Its page."""
        return PAGES[self.path]


class Renderer:
    """Renders HTML. It reads from the source, so it blocks. Thread-safe."""

    def __init__(self, source: DataSource, *, is_read_only: bool, has_login: bool, target: Target) -> None:
        self._source = source
        self._environment = Environment(
            loader=PackageLoader("dibs.dashboard"),
            autoescape=True,
            auto_reload=False,  # an upgrade under a running dashboard changes the templates, but not the loaded code
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._environment.filters |= FILTERS
        self._fixed = {
            "is_read_only": is_read_only,
            "has_login": has_login,
            "hides_arguments": source.hides_arguments,
            "pages": [page for page in PAGES.values() if page.path not in {"/job", "/flow", "/schedule"}],
            "target": target,
            "stamp": fingerprint_assets(),
        }
        self._environment.globals["once"] = new_field
        self._environment.globals["presets"] = list(PRESETS)
        self._environment.globals["parts"] = self._environment.get_template("parts.html").module
        self._environment.globals["counts"] = self._environment.get_template("counts.html").module

    def page(self, view: PageView, **more: Any) -> str:
        """Return a whole page.

        Raises:
            BrokerError: the broker is unavailable.
        """
        with showing(view.zone):
            name, shown = self._read(view)
            return self._environment.get_template(name).render(self._context(view, shown), gone=None, **more)

    def page_with_problem(self, view: PageView, problem: str, **more: Any) -> str:
        """Return the form of a page whose filters were refused. Raises as `page` does."""
        with showing(view.zone):
            shown = _read_form(self._source, view.query, problem, is_refused=True)
            return self._environment.get_template(_BAD_FILTER).render(self._context(view, shown), gone=None, **more)

    def page_without(self, view: PageView, why: str, **more: Any) -> str:
        """Return a page that explains why the broker is unavailable. Does not call the broker."""
        return self._environment.get_template("gone.html").render(self._context(view, {}), gone=why, **more)

    def regions(self, view: PageView) -> dict[str, str]:
        """Return the live blocks of a page by name.

        Raises:
            BrokerError: the broker is unavailable.
        """
        regions: dict[str, str] = {}
        with showing(view.zone):
            name, shown = self._read(view)
            context = self._context(view, shown)
            for template in map(self._environment.get_template, (_LAYOUT, name)):
                regions |= {
                    block: _render(template, block, context) for block in template.blocks if block.startswith(LIVE)
                }
        return regions

    def message(self, name: str, root: str, **more: Any) -> str:
        """Return a page without data from the broker: an error, a confirmation or the login."""
        return self._environment.get_template(name).render(self._fixed, root=root, **more)

    def _read(self, view: PageView) -> tuple[str, Shown]:
        """Return the name of the template, and its values."""
        try:
            return view.page.template, view.page.read(self._source, view.query)
        except BadRange as error:
            return _BAD_FILTER, _read_form(self._source, view.query, str(error), is_refused=False)

    def _context(self, view: PageView, shown: Mapping[str, Any]) -> dict[str, Any]:
        return {
            **self._fixed,
            "zone": f"Local time ({view.zone})" if view.zone else f"Server time ({time.strftime('%Z')})",
            "root": quote(view.root),
            "page": view.page,
            "query": view.query,
            "here": view.path + view.query.but(),
            **shown,
        }


def read_typed(kind: type[Query], pairs: Iterable[tuple[str, str]]) -> Query:
    """Return the parameters of an invalid address that its form can hold."""
    kept: dict[str, str] = {}
    for name, typed in pairs:
        with suppress(msgspec.ValidationError):
            msgspec.convert({name: typed}, kind, strict=False)
            kept[name] = typed
    return msgspec.convert(kept, kind, strict=False)


def _read_form(source: DataSource, query: Query, problem: str, *, is_refused: bool) -> Shown:
    """Return the variables of `bad_filter.html`. No typed value reaches the broker."""
    typed = msgspec.structs.asdict(query)
    return {
        "snapshot": source.status(),
        "filters": Filters(typed.get("queue"), typed.get("task"), {}),
        "tasks": source.tasks(),
        "reasons": get_args(Reason),
        "ages": list(AGES),
        "default_range": None,
        "problem": problem,
        "is_refused": is_refused,
    }


def _render(template: Template, block: str, context: dict[str, Any]) -> str:
    return "".join(template.blocks[block](template.new_context(context)))
