"""Translates the errors of the server and of libpq into dibs' errors. `location` never contains a password."""

from dibs.brokers.faults import BadWrite, OutOfSpace, Rejected
from dibs.brokers.sql.failover import Disconnected
from dibs.errors import AccessRefused, BrokerBusy, BrokerError, StoreGone, StoreUnusable
from dibs.text.commands import command, url_setting

#: SQLSTATEs, or their classes.
_READ_ONLY = "25006"
_ENDED = ("08", "57P", "25P03", "25P04")
_BUSY = ("40", "55P03")
_CANCELLED = "57014"
_DISK_FULL = "53100"
_NO_MEMORY = "53200"
_TOO_LARGE = ("54", _NO_MEMORY)
_BAD_VALUE = ("22", "23", "P0")
_MISSING = ("3F000", "42P01", "42883")
_DENIED = "42501"
#: dibs' own, whose messages are complete.
_OWN = {"DB001": StoreUnusable, "DB002": StoreGone, "DB003": BrokerBusy}
#: Begins the advice for a missing privilege. A caller that knows the cause replaces the text from here on.
ROW_SECURITY = "If row-level security is enabled on dibs' tables, disable it there"


class ConnectionLost(Disconnected):
    """The connection has ended, and is closed. A new one may work."""

    def __init__(self, text: str, *, is_uncertain: bool = False) -> None:
        super().__init__(text)
        self.is_uncertain = is_uncertain


class ReadOnly(ConnectionLost):
    """The server takes no writes. After a failover, a new connection finds the primary."""


class Cancelled(Rejected, BrokerBusy):
    """An administrator or a watchdog cancelled a statement. If that repeats, the statement is too slow."""

    may_pass = True


class Refused(BadWrite):
    """The server refused a value, or a function raised an error. The transaction is aborted."""

    def __init__(self, text: str, *, sqlstate: str) -> None:
        super().__init__(text)
        self.sqlstate = sqlstate


def lost(location: str, cause: str, *, is_uncertain: bool = False) -> ConnectionLost:
    """Return the error for a connection that has ended."""
    return ConnectionLost(f"The connection to {location} was lost: {_one_line(cause)}.", is_uncertain=is_uncertain)


def translate(sqlstate: str, message: str, location: str, *, is_committing: bool) -> BrokerError:
    """Return the error for a statement that failed."""
    error: BrokerError
    if sqlstate == _READ_ONLY:
        error = ReadOnly(
            f"{location} is read-only: it is a standby, or default_transaction_read_only is on. Nothing was stored. "
            f"Name the primary server in {url_setting()}."
        )
    elif not sqlstate or sqlstate.startswith(_ENDED):
        error = lost(location, message, is_uncertain=is_committing)
    elif sqlstate.startswith(_BUSY):
        error = BrokerBusy(f"{location} is busy ({message}): nothing was stored. Try again later.")
    elif sqlstate == _CANCELLED:
        error = Cancelled(f"{location} cancelled a statement ({message}): nothing was stored. See the server's log.")
    elif sqlstate == _DISK_FULL:
        error = OutOfSpace(f"The disk of {location} is full ({message}). Free some space; no job is lost.")
    elif sqlstate.startswith(_TOO_LARGE):
        error = BadWrite(f"A statement exceeds a limit of {location}: {message} (SQLSTATE {sqlstate}).")
        error.may_pass = sqlstate == _NO_MEMORY
    elif sqlstate.startswith(_BAD_VALUE):
        error = Refused(f"{location} refused a statement: {message} (SQLSTATE {sqlstate}).", sqlstate=sqlstate)
    elif sqlstate == _DENIED:
        error = AccessRefused(
            f"The role of {location} lacks a privilege: {message}. {ROW_SECURITY}; {command('doctor')} names them. "
            "Otherwise an administrator can create dibs' schema and grant the privileges with the SQL from: "
            f"{command('schema')}"
        )
    elif sqlstate in _OWN:
        error = _OWN[sqlstate](f"{location}: {message}")
    elif sqlstate in _MISSING:
        error = StoreGone(
            f"dibs' schema in {location} was dropped or changed while it was in use ({message}): nothing was stored. "
            "Producers create it again on their next call; restart the workers."
        )
    else:
        error = StoreUnusable(f"{location} could not be used: {message} (SQLSTATE {sqlstate}). See the server's log.")
    return error


def _one_line(text: str) -> str:
    return " ".join(text.split()).rstrip(".")
