"""Classifies pika's errors and translates them into dibs' errors.

The reply code decides. Where one code has several meanings, only the server's own words count, never a name.
"""

import errno
import re

from pika import exceptions

from dibs.errors import AccessRefused, BrokerError, BrokerUnavailable, QueueMismatch

# AMQP reply codes, as the server closes channels and connections with them.
ACCESS_REFUSED, NOT_FOUND, LOCKED, PRECONDITION_FAILED = 403, 404, 405, 406
CONNECTION_FORCED, NOT_ALLOWED, NOT_IMPLEMENTED, INTERNAL_ERROR = 320, 530, 540, 541

_NEEDS = 'The manual counts what dibs needs under "Hosted servers".'
#: What follows the server's text within pika's.
_END = r"(?=\\*['\"](,\)| \(host=))"
#: pika takes its texts from the C library, which has none for these numbers on Windows.
_CAUSES = {errno.ECONNREFUSED: "Connection refused", errno.ETIMEDOUT: "Connection timed out"}


def code_of(error: BaseException | None) -> int:
    """Return the AMQP reply code with which the server closed a channel or connection; 0 for all else."""
    if isinstance(error, exceptions.ChannelClosed | exceptions.ConnectionClosed):
        return int(error.reply_code)
    return 0


def text_of(error: BaseException | None) -> str:
    """Return the error text of the server or the operating system."""
    if isinstance(error, exceptions.ChannelClosed | exceptions.ConnectionClosed):
        return str(error.reply_text)
    return str(error) or type(error).__name__


def words_of(error: BaseException | None) -> str:
    """Return the server's text without the names in it."""
    return _without_names(text_of(error))


def _without_names(text: str) -> str:
    """The server does not escape quotes in a name, and cuts a long text, so all between the outer quotes goes."""
    return re.sub(r"(?s)'.*" if text.endswith("...") else r"(?s)'.*'", "''", text)


def argument_of(error: BaseException) -> str | None:
    """Return the argument that the server found invalid, or different from the existing queue's."""
    found = re.match(r"[^']* arg '([^']*)'", text_of(error))
    return found[1] if found and code_of(error) == PRECONDITION_FAILED else None


def is_about(text: str, name: str) -> bool:
    """Tell whether the server's text refuses this queue or exchange. A user or a virtual host may have its name."""
    return f"'{name}' in vhost '" in text


def size_limit_of(error: BaseException) -> int | None:
    """Return the server's size limit in bytes if a message that exceeds it caused the error."""
    found = re.search(r"larger than configured max size (\d+)", words_of(error))
    return None if found is None else int(found[1])


def consumer_limit_of(error: BaseException) -> int | None:
    """Return the server's limit on the consumers of a channel if exceeding it caused the error."""
    found = re.search(r"reached maximum \((\d+)\) of consumers per channel", words_of(error))
    return None if found is None else int(found[1])


def limit_advice(text: str) -> str | None:
    """Return the way out if this text of the server says that a limit on queues or channels is reached."""
    text = _without_names(text)
    if re.search(r"(cannot declare queue ''|queue limit ).*is reached", text):
        return f"Raise the server's queue limit, or delete unused queues. {_NEEDS}"
    if re.search(r"number of channels opened .*has reached the maximum", text):
        return f"Raise the server's channel limit, or close other connections. {_NEEDS}"
    return None


def has_no_streams(error: BaseException) -> bool:
    """Tell whether the server closed a connection because it does not support streams."""
    return code_of(error) == NOT_IMPLEMENTED or (
        code_of(error) == INTERNAL_ERROR and "feature flag" in words_of(error)
    )


def is_missing_queue(error: BaseException) -> bool:
    """Tell whether a queue does not exist. One that is down has the same code."""
    return code_of(error) == NOT_FOUND and "no queue" in words_of(error)


def is_down(error: BaseException) -> bool:
    """Tell whether the queue or stream exists but is not running."""
    text = words_of(error)
    if code_of(error) == PRECONDITION_FAILED:  # a stream
        return re.search(r"does not have a (running )?replica on the local node", text) is not None
    return code_of(error) == NOT_FOUND and re.search("home node|down or inaccessible", text) is not None


def from_login(error: BaseException, location: str) -> BrokerError:
    """Translate a failure to connect. pika nests the cause as text, so this parses the text."""
    text = repr(error)
    closed = re.search(r"ConnectionClosedByBroker: \((\d+)\)", text)
    code = int(closed[1]) if closed else 0
    if code == INTERNAL_ERROR and re.search("is down" + _END, text):
        return BrokerUnavailable(f"{location} is still starting its virtual host.")
    if code == ACCESS_REFUSED:
        return AccessRefused(
            f"{location} refuses this user. Check the user name, the password and the allowed hosts."
        )
    # A connection limit is also NOT_ALLOWED, but is temporary.
    limit = re.search(r"(node |user )?connection limit \(\d+\) is reached" + _END, text)
    if code == NOT_ALLOWED and limit:
        return BrokerUnavailable(f"{location} refuses the connection: {limit[0]}. Raise it or close others. {_NEEDS}")
    if code == NOT_ALLOWED:
        return AccessRefused(f"{location} refuses the virtual host: it does not exist, or this user may not use it.")
    if advice := _tls_advice(text):
        return BrokerUnavailable(f"{location} {advice}")
    inner = re.findall(r"last exception - (.*?); first exception", text)
    said = inner[-1] if inner else text
    if system := re.search(r"\((-?\d+), ['\"](.*?)['\"]\)", said):  # an OSError: its own words are enough
        said = _CAUSES.get(int(system[1]), system[2])
    elif re.search(r"Timeout(Error)?\(", said):
        said = "timed out"
    return BrokerUnavailable(f"{location} can't be reached: {said}. Check the URL and that the server is running.")


def _tls_advice(text: str) -> str | None:
    """Explain a failed TLS handshake. The server is running, so the usual advice would mislead."""
    if found := re.search(r"certificate verify failed: (.*?)\.? \(_ssl", text):
        reason = found[1].replace("\\", "")
        if "mismatch" in reason:
            advice = "Use a host name that the certificate lists."
        elif "expired" in reason or "not yet valid" in reason:
            advice = "Renew it, or correct this machine's clock."
        else:
            advice = "If a private CA signed it, add cacert=/path/to/ca.pem to the URL's options."
        return f"has a TLS certificate that is not trusted: {reason}. {advice}"
    if re.search(r"ALERT_(CERTIFICATE|BAD_CERTIFICATE|UNKNOWN_CA)", text):
        return "requires a client certificate that it trusts. Give one with the URL options cert= and key=."
    if re.search(r"WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE|record layer failure", text):
        return "does not answer with TLS. Use the server's TLS port (usually 5671), or amqp://."
    return None


def from_channel(error: BaseException, location: str, doing: str) -> BrokerError:
    """Translate the error that closed a channel or its connection while `doing` something."""
    code, text = code_of(error), text_of(error)
    if code == ACCESS_REFUSED:
        return AccessRefused(f"{location} does not allow {doing}: {text}. Grant this user the permission.")
    if advice := limit_advice(text):
        return BrokerUnavailable(f"{location} reached a limit while {doing}: {text}. {advice}")
    if isinstance(error, exceptions.NoFreeChannels):
        return BrokerUnavailable(f"{location} has no free channel for {doing}. Raise the server's channel_max.")
    if is_down(error):  # a classic queue lives on one node of its cluster
        return BrokerUnavailable(f"{location} failed while {doing}: {text}. Start that node or use quorum queues.")
    if code == NOT_FOUND:
        return BrokerError(f"{location} found no such queue or exchange while {doing}: {text}.")
    if code in {LOCKED, PRECONDITION_FAILED}:
        return QueueMismatch(f"{location} refuses {doing}: {text}.")
    return BrokerUnavailable(f"The connection to {location} was lost while {doing}: {text}.")
