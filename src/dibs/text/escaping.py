"""Text and numbers from outside dibs: cleaned on the way in, made safe to show on the way out."""

lazy import json
lazy from unicodedata import category


def trimmed(text: str) -> str:
    """Return a typed, pasted or saved value without the blanks and invisible characters around it.

    That includes line ends, no-break spaces, a byte order mark, zero-width characters and direction marks.
    """
    if text.isascii():
        return text.strip()
    return text.strip("".join(sign for sign in set(text) if sign.isspace() or category(sign) == "Cf"))


def visible(text: str) -> str:
    """Escape control characters, so that untrusted text cannot control a terminal."""
    if text.replace("\n", "").isprintable():  # such as most tracebacks
        return text
    return "".join(
        sign if sign.isprintable() or sign in "\n\t" else sign.encode("unicode_escape").decode() for sign in text
    )


def ascii_json(text: str) -> str:
    """Escape all but ASCII in a JSON text. It then has the same value in any code page, and no terminal codes."""
    if text.isascii() and "\x7f" not in text:
        return text
    return text.translate({ord(sign): json.dumps(sign)[1:-1] for sign in set(text) if sign > "~"})


def amount(number: float) -> str:
    """Format a number, with thousands separators and no exponent for an integer."""
    return f"{number:,.0f}" if number == round(number, 0) else f"{number:g}"


def megabytes(count: int) -> str:
    """Format a number of bytes as MB (millions of bytes)."""
    return f"{count / 1e6:.0f} MB"
