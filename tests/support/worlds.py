"""What the conformance suite needs of a broker's surroundings. Each broker has one of these."""

from contextlib import closing
from typing import Any, Protocol

from dibs import Dibs
from dibs.brokers import connect
from dibs.brokers.contract import Broker


class World(Protocol):
    """One store, empty at first, that any number of handles can be opened to."""

    name: str
    url: str
    #: Enqueued jobs survive `restart`.
    is_durable: bool
    #: How many levels the broker distinguishes among the ten priorities.
    priorities: int
    #: Delays are rounded up to a multiple of this, in seconds.
    delay_step: float
    #: A second job with the same id is refused with `JobExists`.
    refuses_duplicates: bool

    def open(self, **options: Any) -> Broker:
        """Return a fresh handle, as another process would have. Options go to `connect`."""
        ...

    def restart(self) -> None:
        """Stop and start what keeps the messages, on the same data."""
        ...

    def close(self) -> None:
        """Take it all down."""
        ...


class MemoryWorld:
    """The one broker object: memory has no other handles."""

    name = "memory"
    url = "memory://"
    is_durable = False
    priorities = 10
    delay_step = 0.001
    refuses_duplicates = True

    def __init__(self) -> None:
        self._broker = connect(self.url)

    def open(self, **options: Any) -> Broker:
        """Return the one broker."""
        return self._broker

    def restart(self) -> None:
        """Do nothing: memory has nothing that could stop without its messages."""

    def close(self) -> None:
        """Do nothing."""


def open_app(world, shell=None):
    """Return an app in this world, and point the shell to it."""
    namespace = getattr(world, "namespace", "")
    if shell:
        (shell.directory / "bare.py").write_text(f"import dibs\napp = dibs.Dibs(namespace={namespace!r})")
        shell.env |= {"DIBS_URL": world.url, "DIBS_APP": "bare:app"}
    return closing(Dibs(world.url, namespace=namespace))
