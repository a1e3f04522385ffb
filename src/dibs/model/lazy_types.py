"""Lets an annotation name a class whose module `import dibs` does not load.

    if TYPE_CHECKING:
        from dibs.ledger.audit import AuditRecord
    else:
        AuditRecord = lazy_type("dibs.ledger.audit", "AuditRecord")

Without the `else`, `typing.get_type_hints` raises `NameError`, and so does `inspect.signature` for a struct.
"""

from typing import Any, ForwardRef


def lazy_type(module: str, name: str) -> ForwardRef:
    """Return a reference that imports the class when an annotation is resolved. It is of no use as a value."""
    return ForwardRef(f"__import__({module!r}, fromlist=[{name!r}]).{name}")


class LazyGeneric:
    """Does as `lazy_type` for a class that annotations name with brackets."""

    def __init__(self, module: str, name: str) -> None:
        self._module = module
        self._name = name

    def __getitem__(self, arguments: Any) -> Any:
        """Import the class, and pass the brackets on."""
        return getattr(__import__(self._module, fromlist=[self._name]), self._name)[arguments]
