"""The commands that pages suggest. They address the same app and broker as the dashboard."""

from typing import NamedTuple

from dibs.text.commands import command

_PLACEHOLDER = "module:app"


class Target(NamedTuple):
    """The `--app` and `--url` of the dashboard. A mounted dashboard does not know where its app is defined."""

    app: str | None = _PLACEHOLDER
    url: str | None = None

    def start_worker(self) -> str:
        """Return the command that starts a worker."""
        return command("worker", self.app or _PLACEHOLDER, url=self.url)

    def follow(self, job_id: str) -> str:
        """Return the command that prints a job's streams."""
        return command("job", job_id, follow=True, app=self.app, url=self.url)

    def list_dead(self) -> str:
        """Return the command that lists the dead letters."""
        return command("dead list", app=self.app, url=self.url)
