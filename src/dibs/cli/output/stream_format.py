"""Prints the streams of a job as they change: for people, or as lines of JSON."""

import json

from dibs.model.stream_view import Change
from dibs.operations.stream_text import as_text
from dibs.text.escaping import ascii_json, visible


def print_change_json(stream: str, change: Change) -> None:
    """Print one line. The items keep their stored JSON, and so the digits of their numbers."""
    items = ascii_json(change.items_json().decode(errors="replace"))
    print(f'{{"stream": {json.dumps(stream)}, "start": {change.start}, "items": {items}}}', flush=True)


class StreamPrinter:
    """Prints text as it comes. A heading names each change of the stream, and what a later run has replaced."""

    def __init__(self) -> None:
        self._lengths: dict[str, int] = {}
        self._stream: str | None = None
        self._last_sign = ""

    @property
    def has_printed(self) -> bool:
        """Whether there was a change."""
        return self._stream is not None

    def print_change(self, stream: str, change: Change) -> None:
        """Print the new items."""
        is_replacing = change.start < self._lengths.get(stream, 0)
        if is_replacing or stream != self._stream:
            kept = f"all after the first {change.start:,}" if change.start else "all"
            remark = f": a later run has replaced {kept} of its items" if is_replacing else ""
            self.end_line()
            self._print(f"==> {visible(stream)}{remark} <==\n")
        self._stream, self._lengths[stream] = stream, change.start + len(change.items)
        self._print(as_text(change.items, self._last_sign))

    def end_line(self) -> None:
        """Complete a line that the last item has left open."""
        if self._last_sign not in {"", "\n"}:
            self._print("\n")

    def _print(self, text: str) -> None:
        print(text, end="", flush=True)
        self._last_sign = text[-1:] or self._last_sign
