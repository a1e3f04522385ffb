"""The commands that dibs suggests to its users, quoted so that a shell runs exactly what is meant.

    command("dead list", queue, after=job_id, app=options.app, url=options.url)

The result is one line without control characters. It must end the line that shows it.
"""

from __future__ import annotations

import os

from dibs.model.url import mask


def command(name: str, /, *arguments: object, **options: object) -> str:
    """Return a command line of dibs.

    An option that is None or False is left out, True is a flag, and a list repeats the option. `q` becomes `-q`
    and `dry_run` becomes `--dry-run`. The password in `url` is masked.
    """
    named: list[str] = []
    for option, given in options.items():
        flag = f"-{option}" if len(option) == 1 else f"--{option.replace('_', '-')}"
        for value in given if isinstance(given, list) else [given]:
            if value is True:
                named.append(flag)
            elif value is not None and value is not False:
                text = mask(str(value)) if option == "url" else str(value)
                named += [f"{flag}={text}"] if text.startswith("-") else [flag, text]
    words = [str(argument) for argument in arguments]
    if any(word.startswith("-") for word in words):
        return shell("dibs", *name.split(), *named, "--", *words)
    return shell("dibs", *name.split(), *words, *named)


def shell(*words: str) -> str:
    """Return a command line of any program."""
    return " ".join(map(_quote, words))


def _quote(word: str) -> str:
    import shlex  # noqa: PLC0415 -- keeps `import dibs` light

    if word.isprintable():
        return shlex.quote(word)
    # A control character would steer the terminal, and would not survive copying.
    plain = set(range(32, 127)) - set(b"'\\!")
    return "$'" + "".join(chr(byte) if byte in plain else f"\\{byte:03o}" for byte in os.fsencode(word)) + "'"
