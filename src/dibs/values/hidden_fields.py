"""Refuses a value that a serializer of pydantic masks or leaves out, so that it never reaches the broker."""

from typing import Any, NoReturn

from dibs.model.serialization.pydantic_values import adapter_of_class
from dibs.model.serialization.records import layout_of
from dibs.values.columns import Column
from dibs.values.refusals import Unsendable


def refuse_hidden(records: Column) -> None:
    """Raise `Unsendable` unless pydantic's own JSON restores the guarded fields of these records of one class."""
    layout: Any = layout_of(type(records[0]))
    for record in records if layout.guarded else ():
        try:
            adapter = adapter_of_class(layout.kind)
            copy = adapter.validate_json(adapter.dump_json((record,), warnings=False), by_name=True)[0]
        except Exception:  # noqa: BLE001 -- its text may show the value
            refuse_hidden_field(record, max(layout.guarded))
        for name in sorted(layout.guarded):
            if (part := layout.read([record], name)[0]) is not None and part != layout.read([copy], name)[0]:
                refuse_hidden_field(record, name)


def refuse_hidden_field(record: Any, name: str) -> NoReturn:
    """Raise `Unsendable` for this field."""
    raise Unsendable(
        f"the field {type(record).__name__}.{name or 'model_extra'} is excluded from the JSON, or its serializer "
        "changes it. dibs does not store what a class hides. Give the field the value that its JSON has, and send "
        "any other separately",
        record,
    ) from None
