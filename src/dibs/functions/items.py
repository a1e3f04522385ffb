"""Checks, encodes and decodes a stream's items or a step's results, as `signature.py` does it for arguments."""

from typing import Any

from dibs.functions.decorators import read_parameters
from dibs.functions.signature import Signature

_ITEM = "item"


class ItemType(Signature):
    """The signature of a function that takes one item. A checkpoint is such a single value too.

    Args:
        owner, value: name it in a message, as in "stream 'tokens'" and "An item".
    """

    def __init__(self, owner: str, value: str, kind: Any, *, is_private: bool = False) -> None:
        def write(item: Any) -> None: ...

        write.__annotations__ = {_ITEM: kind}
        super().__init__(write, owner, read_parameters(write), is_private=is_private, is_lenient=False)
        self._value = value
        #: The type of the last item. A change on the way through JSON is reported for each new type.
        self._last_type: type | None = None

    def encode_item(self, item: Any) -> bytes:
        """Return the JSON of an item if a reader can restore it, or raise `BadArguments` or `BadTask`."""
        data = self.encode_checkpoint(_ITEM, item, may_warn=type(item) is not self._last_type)
        self._last_type = type(item)
        return data

    def decode_item(self, data: bytes) -> Any:
        """Return an item as the stream's type says. Raises as `encode_item` does."""
        return self.decode_checkpoint(_ITEM, data)

    @property
    def _owner(self) -> str:
        return self._name

    def _subject(self, name: str) -> str:  # noqa: ARG002
        return f"{self._value} of {self._owner}"
