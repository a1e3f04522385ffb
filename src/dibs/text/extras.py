"""The command that installs an optional dependency, for error messages.

dibs is not on PyPI, so asking pip for dibs with an extra could fetch another project. The command names the extra's
packages instead.
"""

from __future__ import annotations

import sys

from dibs.text.commands import shell

#: As in `pyproject.toml`. The package's metadata has them too, but a vendored copy has no metadata.
REQUIREMENTS = {
    "dashboard": ("jinja2>=3.1", "starlette>=0.40", "uvicorn>=0.30"),
    "otel": ("opentelemetry-api>=1.25",),
    "postgres": ("psycopg[binary]>=3.2",),
    "rabbitmq": ("pika>=1.5.2,<1.6",),
    "sentry": ("sentry-sdk>=2",),
}


def install_command(extra: str) -> str:
    """Return the command that installs an extra into the running interpreter. It must end the line that shows it."""
    from importlib.util import find_spec  # noqa: PLC0415 -- keeps `import dibs` light
    from shutil import which  # noqa: PLC0415

    if find_spec("pip"):
        return shell(sys.executable, "-m", "pip", "install", *REQUIREMENTS[extra])
    if which("uv"):  # its environments have no pip
        return shell("uv", "pip", "install", "--python", sys.executable, *REQUIREMENTS[extra])
    return shell("pip", "--python", sys.executable, "install", *REQUIREMENTS[extra])
