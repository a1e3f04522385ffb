"""Lines of text from a pipe or a file, as editors save them: with any line end, with or without a byte order mark."""

import codecs
import io
import os
from collections.abc import Iterator

from dibs.errors import BadArguments

_CHUNK_BYTES = 64 * 1024
#: UTF-32 comes first: its little-endian mark begins like that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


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
    encoding = next((name for mark, name in _MARKS if chunk.startswith(mark)), "utf-8")
    codecs.register_error("dibs-nul", _as_nul)
    decoder = io.IncrementalNewlineDecoder(codecs.getincrementaldecoder(encoding)("dibs-nul"), translate=True)
    while chunk:
        yield decoder.decode(chunk)
        chunk = os.read(descriptor, _CHUNK_BYTES)
    yield decoder.decode(b"", final=True)


def _as_nul(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError)
    return "\0", error.end
