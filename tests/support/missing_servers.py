"""Prints a name for `tools/releases` for each server that this machine lacks."""

from tests.support import postgres_releases, rabbit_releases

if __name__ == "__main__":
    if not postgres_releases.version(postgres_releases.find()):
        print(postgres_releases.FALLBACK)
    if not rabbit_releases.RELEASE.version:
        print(rabbit_releases.FALLBACK)
