"""The commands that dibs suggests to its users, quoted so that a shell runs exactly what is meant.

    command("dead list", queue, after=job_id, app=options.app, url=options.url)

The result is one line without control characters. It must end the line that shows it. In a Django project, the
commands are those of `manage.py dibs`.
"""

import os
import sys
from collections.abc import Mapping
from typing import Any
lazy import importlib.util
lazy import shutil
lazy from urllib.parse import unquote

from dibs.model import codec
from dibs.model.url import mask
lazy from dibs.system.shell import user_shell

_DJANGO_APP = "dibs.django.worker:"
#: From `manage.py dibs`, as JSON: its `program`, the `options` that select the project, and the URL's `setting`.
MANAGE_VARIABLE = "_DIBS_MANAGE"
#: The extras, as in `pyproject.toml`. The package's metadata has them too, but a vendored copy has no metadata.
REQUIREMENTS = {
    "dashboard": ("jinja2>=3.1", "starlette>=0.49.1", "uvicorn>=0.38"),
    "otel": ("opentelemetry-api>=1.25",),
    "postgres": ("psycopg[binary]>=3.3.6",),
    "rabbitmq": ("pika>=1.5.2,<1.6",),
    "secrets": ("cryptography>=42",),
    "sentry": ("sentry-sdk>=2.20",),
}


def command(name: str, /, *arguments: object, **options: object) -> str:
    """Return a command line of dibs.

    An option that is None or False is left out, True is a flag, and a list repeats the option. `q` becomes `-q`
    and `dry_run` becomes `--dry-run`. The password in `url` is masked.
    """
    program, words = ["dibs"], [str(argument) for argument in arguments]
    if (django := _django(words[0] if name == "worker" and words else options.get("app"))) is not None:
        program, words = [*django["program"], "dibs"], words[name == "worker" :]
        options = {**options, "app": None, **django["options"]}
    named: list[str] = []
    for option, given in options.items():
        flag = f"-{option}" if len(option) == 1 else f"--{option.replace('_', '-')}"
        for value in given if isinstance(given, list) else [given]:
            if value is True:
                named.append(flag)
            elif value is not None and value is not False:
                text = mask(str(value)) if option == "url" else str(value)
                named += [f"{flag}={text}"] if text.startswith("-") else [flag, text]
    if any(word.startswith("-") for word in words):
        return shell(*program, *name.split(), *named, "--", *words)
    return shell(*program, *name.split(), *words, *named)


def url_setting() -> str:
    """Return the name of the variable or setting in which the user names the broker."""
    django = _django(None)
    if django is None:
        return "DIBS_URL"
    return str(django.get("setting") or sys.modules["dibs.django.config"].read_config("default").url_setting)


def is_under_manage() -> bool:
    """Tell whether `manage.py dibs` has started this process or one of its ancestors."""
    return MANAGE_VARIABLE in os.environ


def _django(app: object) -> Mapping[str, Any] | None:
    """Describe the Django project that `app` belongs to. Without an app, that is the project of this process."""
    alias = "default"
    if app:
        if not str(app).startswith(_DJANGO_APP):
            return None
        alias = unquote(str(app).removeprefix(_DJANGO_APP).partition("@")[0])
    if (given := os.environ.get(MANAGE_VARIABLE)) and (not app or app == os.environ.get("DIBS_APP")):
        return dict(codec.decode(given.encode()))
    if not app and "dibs.django.apps" not in sys.modules:
        return None
    return {
        "program": ["python", "manage.py"],
        "options": {"backend": None if alias == "default" else alias},
    }


def shell(*words: str) -> str:
    """Return a command line of any program, for the user's shell."""
    return user_shell().join(words)


def install_command(extra: str) -> str:
    """Return the command that installs an extra into the running interpreter.

    dibs is not on PyPI, so asking pip for dibs with an extra could fetch another project. The command names the
    extra's packages instead.
    """
    if importlib.util.find_spec("pip"):
        return shell(sys.executable, "-m", "pip", "install", *REQUIREMENTS[extra])
    if shutil.which("uv"):  # its environments have no pip
        return shell("uv", "pip", "install", "--python", sys.executable, *REQUIREMENTS[extra])
    return shell("pip", "--python", sys.executable, "install", *REQUIREMENTS[extra])
