"""The released versions that `tools/releases` installs, from the oldest to the newest. Releases import this too."""

from pathlib import Path

_ALL = ("sqlite", "postgres", "rabbitmq")
#: The brokers that each release has.
BROKERS = {
    "0.1.0": ("sqlite", "rabbitmq"),
    "0.2.0": ("sqlite", "rabbitmq"),
    "0.3.0": _ALL,
    "847c5f5d": _ALL,
    "0.4.0": _ALL,
    "0.5.0": _ALL,
    "0.6.0": _ALL,
    "0.7.0": _ALL,
}
NEWEST = list(BROKERS)[-1]
PYTHONS = {release: str(Path(__file__).parents[2] / f".releases/dibs-{release}/bin/python") for release in BROKERS}


def releases_from(first):
    """Return this release and the later ones."""
    releases = list(BROKERS)
    return releases[releases.index(first) :]
