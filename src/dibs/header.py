"""`Header`: names a header of the job where an option otherwise names a parameter."""

from dibs.errors import BadOption
from dibs.model.headers import PREFIX

#: The most that an AMQP table allows.
_NAME_BYTES = 255


class Header:
    """A header as a part of `unique=`, `Limit.by`, `fair=` or `tags=`, as in `fair=Header("tenant")`.

    The value is read after the `on_enqueue` hooks. A missing header counts as None.

    Args:
        name: as in `using(headers=...)`. A tag gets the same name.

    Raises:
        BadOption: no job can have a header with this name.
    """

    __slots__ = ("_name",)

    def __init__(self, name: str) -> None:
        is_valid = isinstance(name, str) and 0 < len(name.encode(errors="replace")) <= _NAME_BYTES
        if not is_valid or name.startswith(PREFIX):
            raise BadOption(
                f"Header({name!r:.80}): the name must be a str of 1 to {_NAME_BYTES} bytes that does not begin with "
                f"{PREFIX!r}."
            )
        self._name = name

    def __repr__(self) -> str:
        """Return the expression that names this header."""
        return f"Header({self._name!r})"

    def __eq__(self, other: object) -> bool:
        """Compare by name."""
        return isinstance(other, Header) and self._name == other._name

    def __hash__(self) -> int:
        """Hash the name."""
        return hash(self._name)


def name_of(source: str | Header) -> str:
    """Return the name of a parameter or a header."""
    return source._name if isinstance(source, Header) else source  # noqa: SLF001 -- of this module
