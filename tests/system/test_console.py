"""The standard streams."""

import errno
import io
import os
from contextlib import suppress
from pathlib import Path

import pytest

from dibs.system.console import accepts_escapes, is_reader_gone


def test_the_null_device_accepts_no_escape_sequences():
    with Path(os.devnull).open("w") as stream:  # on Windows, it claims to be a terminal
        assert not accepts_escapes(stream)


def test_a_closed_pipe_is_recognised():
    reader, writer = os.pipe()
    os.close(reader)
    stream = os.fdopen(writer, "w")

    with pytest.raises(OSError) as raised:
        print("a line", file=stream, flush=True)

    assert is_reader_gone(raised.value, stream)
    with suppress(OSError):
        stream.close()


def test_another_invalid_argument_is_not_a_closed_pipe():
    assert not is_reader_gone(OSError(errno.EINVAL, "Invalid argument"), io.StringIO())
