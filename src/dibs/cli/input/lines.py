"""Lines of text from a pipe or a file, as editors save them: with any line end, with or without a byte order mark."""

import codecs
import io
import json
import os
from collections.abc import Iterator
from typing import cast

from dibs.errors import BadArguments

_CHUNK_BYTES = 64 * 1024


def read_lines(descriptor: int, *, longest: int) -> Iterator[list[str]]:
    """Yield the lines without their ends, in batches of those that have arrived: a slow pipe delays no line.

    Raises:
        BadArguments: a line is not text, or has more than `longest` characters. All earlier lines were yielded.
    """
    parts: list[str] = []
    number, length = 1, 0
    for text in _decode(descriptor):
        valid, invalid, _ = text.partition("\0")  # a real NUL means binary data, or UTF-16 without a mark
        *lines, rest = valid.split("\n")
        if lines:
            lines[0] = "".join([*parts, lines[0]])
            # Files that were joined with cat each bring their own mark.
            yield [line.removeprefix("\ufeff") for line in lines]
            parts, number, length = [], number + len(lines), 0
        if invalid:
            raise BadArguments(f"Line {number} is not UTF-8 text. Save it as UTF-8.")
        parts.append(rest)
        length += len(rest)
        if length > longest:
            raise BadArguments(f"Line {number} has more than {longest:,} characters.")
    if length:
        yield ["".join(parts).removeprefix("\ufeff")]


def _decode(descriptor: int) -> Iterator[str]:
    """Yield the text with Unix line ends, and with NUL in place of invalid bytes."""
    chunk = os.read(descriptor, _CHUNK_BYTES)
    # These two names stand for a byte order mark. Its other answers are guesses.
    encoding = found if (found := json.detect_encoding(chunk)) in {"utf-16", "utf-32"} else "utf-8"
    codecs.register_error("dibs-nul", lambda error: ("\0", cast("UnicodeDecodeError", error).end))
    decoder = io.IncrementalNewlineDecoder(codecs.getincrementaldecoder(encoding)("dibs-nul"), translate=True)
    while chunk:
        yield decoder.decode(chunk)
        chunk = os.read(descriptor, _CHUNK_BYTES)
    yield decoder.decode(b"", final=True)
