"""Explains why a search by tag finds nothing: a slip in a name, or a value that is stored in another form."""

import re
from collections.abc import Callable

from dibs.ledger.job_info import Page
from dibs.model.selection import Prefix, Terms
from dibs.operations.argument_scan import NOT_INSIDE
from dibs.operations.arguments import ArgumentNames
from dibs.operations.tag_search import format_tags
from dibs.text.spelling import describe_unknown, did_you_mean

#: The newest jobs whose tags are compared with a search.
_SAMPLE = 200


def explain_no_match(tags: Terms, jobs: Callable[..., Page], arguments: ArgumentNames | None = None) -> str:
    """Return a hint for the first tag that matches no job by itself, or "". `jobs` is `app.jobs`.

    Pass `arguments` if the search has read arguments too.
    """

    def search(name: str | None, pattern: str | Prefix, limit: int = 1) -> Page:
        return jobs(tags=None if name is None else {name: pattern}, limit=limit, timeout=0)

    for name, pattern in tags.items():
        if _finds_nothing(search(name, pattern)) and (hint := _explain(name, pattern, search, arguments)):
            return hint
    return ""


def _finds_nothing(page: Page) -> bool:
    return not page.jobs and not page.is_cut


def _explain(name: str, pattern: str | Prefix, search: Callable[..., Page], arguments: ArgumentNames | None) -> str:
    named = search(name, Prefix(""), _SAMPLE)
    if _finds_nothing(named):
        names = {each for job in search(None, "", _SAMPLE).jobs for each in job.tags}
        parameters = arguments.parameters() if arguments else set[str]()
        if name not in parameters:
            return _explain_name(name, pattern, names | parameters, arguments)
        if pattern in {"True", "False"}:
            return f"Did you mean {name}={str(pattern).lower()}?"
    if pattern in {"None", "null"}:
        return f"A value of None gives no tag. To find the jobs that have one, search for {name}=*"
    typed = pattern.text if isinstance(pattern, Prefix) else pattern
    simplified = _simplify(typed)
    alike = (text for job in named.jobs if _simplify(text := job.tags.get(name, "")) == simplified)
    for text in dict.fromkeys((typed.strip().strip("'\""), simplified, next(alike, simplified))):
        guess = Prefix(text) if isinstance(pattern, Prefix) else text
        if search(name, guess).jobs:
            return f"No job has {format_tags({name: pattern})}. Did you mean {format_tags({name: guess})}?"
    if re.search(r"\*.|^%|%$", format_tags({name: pattern}).partition("=")[2].strip('"')):
        return "Only a final * is a wildcard: it searches for a prefix."
    return ""


def _explain_name(name: str, pattern: str | Prefix, known: set[str], arguments: ArgumentNames | None) -> str:
    """Explain a name that no tag and no known parameter has. It may still be a keyword of other jobs."""
    nearest = did_you_mean(name, known)
    if arguments is not None and (arguments.has_any_keywords() or not (arguments.tasks or nearest)):
        text = f"No job has {format_tags({name: pattern})} as a tag or an argument.{nearest}"
    else:
        text = describe_unknown("job has the tag", name, known)
    return f"{text} {NOT_INSIDE}" if arguments is not None and re.search(r"[.\[]", name) else text


def _simplify(text: str) -> str:
    """Return a value without the differences that people overlook: quotes, spaces, case and a number's ".0"."""
    return re.sub(r"^(-?\d+)\.0$", r"\1", text.strip().strip("'\"").lower())
