"""Finds the constraints of pydantic and annotated-types in an annotation, such as that of `PositiveInt`."""

import typing
from collections.abc import Iterable
from typing import Any

from dibs.model.serialization.annotation_parts import parts_of

#: The classes of pydantic that check a value which already has its type. The others parse or write one.
_OF_PYDANTIC = frozenset(("PydanticMetadata", "AfterValidator", "UuidVersion", "PathType"))


def has_constraints(hint: Any) -> bool:
    """Tell whether an annotation has any, outside of its models."""
    annotated = (part for part in parts_of(hint) if typing.get_origin(part) is typing.Annotated)
    return any(constraints_in(part.__metadata__) for part in annotated)


def constraints_in(metadata: Iterable[Any]) -> list[Any]:
    """Return those in the metadata of `Annotated`, also inside a `Field`."""
    found: list[Any] = []
    for each in metadata:
        bases = [(base.__module__.partition(".")[0], base.__name__) for base in type(each).__mro__]
        if ("pydantic", "FieldInfo") in bases:
            found += constraints_in(each.metadata)
        elif any(
            module == "annotated_types" or (module == "pydantic" and name in _OF_PYDANTIC) for module, name in bases
        ):
            found.append(each)
    return found
