"""Makes a form count once, however often it is sent and whichever processes it reaches.

The form has a random field. Each request claims the form with a name of its own, and the winner stores its outcome
under that name. If it has failed, the next request claims the place after it.
"""

import hashlib
import re
import secrets
from collections.abc import Callable

from dibs.dashboard.forms import Form
from dibs.dashboard.marks import Mark, Marks
from dibs.dashboard.page import BadQuery
from dibs.errors import DibsError, HandoverUncertain
from dibs.model.message import now_ms

#: The query that reports a repeated form. It is the whole outcome if that of the first request is unknown.
AGAIN = "again=1"
_FAILED = "failed"


def new_field() -> str:
    """Return the value for the field `once` of a new form."""
    return f"{now_ms()}-{secrets.token_hex(8)}"


def act_once(marks: Marks, form: Form, act: Callable[[], str]) -> str | None:
    """Call `act` and return its outcome, a query. A repetition gets the first outcome, or None while it waits."""
    mark = _mark_of(form)
    mine = mark._replace(name=secrets.token_hex(8))
    # A purge can end an alarm of RabbitMQ, which would block the connection at the first write. So other processes
    # learn of it afterwards. Two purges at one moment do no more than one.
    is_purge = form.one("do").partition(" ")[0] == "purge"
    outcome: str | None = AGAIN
    try:
        while (first := marks.claim(mark, mine.name, is_shared=not is_purge)) != mine.name:
            if (earlier := marks.get(mark._replace(name=first))) != _FAILED:
                outcome = None
                return earlier if earlier in {None, AGAIN} else f"{earlier}&{AGAIN}"
            mark = mark._replace(name=f"after {first}")
        outcome = act()
    except DibsError as error:
        # After any other error of dibs, a repetition does only the work that is left.
        outcome = AGAIN if isinstance(error, HandoverUncertain) else _FAILED
        raise
    finally:
        if outcome is not None:
            marks.put(mine, outcome)
            if is_purge:
                marks.put(mark, mine.name)
    return outcome


def _mark_of(form: Form) -> Mark:
    """Return the mark of a form. The form of a list may be sent again with another selection."""
    once = form.one("once")
    if not re.fullmatch("[0-9]{13}-[0-9a-f]{16}", once):
        raise BadQuery("The form field 'once' is damaged. Nothing was changed. Reload the page.")
    sent = repr((once, form.one("do"), form.fields.get("letter")))
    return Mark(int(once[:13]), hashlib.sha256(sent.encode()).hexdigest()[:32])
