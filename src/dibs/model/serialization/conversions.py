"""Names the conversion that lets a value be sent.

It reads only the names of attributes, because reading one may run a query. They only choose a text.
"""

import sys
from collections.abc import Iterator
from typing import Any

from dibs.model.serialization.encrypted import SEND_AS_TEXT, Encrypted
from dibs.model.serialization.numpy_scalars import is_numpy_scalar
from dibs.model.values import Value

#: Attributes of the rows and query sets of SQLAlchemy, Django, peewee and similar libraries.
_ORM_ATTRIBUTES = frozenset(("id", "pk", "_meta", "_sa_instance_state", "_sa_class_manager", "values_list"))
_USE_ID = "For a database object, pass its id and load the object in the task"
_USE_LIST = (
    "Convert the result of values() or values_list() with list(). For database objects, pass their ids, as in "
    "list(rows.values_list('pk', flat=True)), and load the objects in the task"
)
_NOT_RESTORED = "pydantic restores it in a dataclass or a model, but not in every other class"
_SAVE_FILE = "Save a file or an upload where the workers can read it, and pass its location"
_USE_PARTS = "Pass only the values that the task needs from the request"
#: The advice for a value that has all of these attributes. The first that fits is used.
_BY_ATTRIBUTES = (
    ({"values_list"}, _USE_LIST),
    (
        {"get_secret_value"},
        "If the queue may store it, pass its get_secret_value(). Otherwise wrap that in dibs.Secret",
    ),
    ({"refresh", "return_value"}, "For the result of a Django task, pass its id"),
    ({"model_dump"}, 'Convert it with .model_dump(mode="json")'),
    ({"is_valid", "is_bound"}, "For a form, pass its cleaned_data"),
    ({"is_valid", "validated_data"}, "For a serializer, pass its validated_data"),
    ({"as_widget", "value"}, "For a field of a form, pass its value()"),
    ({"storage", "read"}, "For a stored file, pass its name, and open it from the storage in the task"),
    ({"method", "META"}, _USE_PARTS),
    ({"method", "headers"}, _USE_PARTS),
)


def _is_lazy(value: object) -> bool:
    """Tell whether this is a lazy value of Django, such as the result of `gettext_lazy` or `reverse_lazy`."""
    return getattr(sys.modules.get("django.utils.functional"), "Promise", None) in type(value).__mro__


def is_lazy_text(value: object) -> bool:
    """Tell whether a value is lazy and stands for a str. Its class has the methods of what it stands for."""
    return _is_lazy(value) and hasattr(type(value), "casefold")


def is_job(value: object) -> bool:
    """Tell whether this is a `Job`, whose private field would otherwise get the blame."""
    return Value in type(value).__mro__ and hasattr(value, "_source")


def is_prepared(value: object) -> bool:
    """Tell whether this is a `Prepared`, whose fields have the arguments of its call."""
    return hasattr(type(value), "_no_json")


def refuse_class(kind: type) -> TypeError:
    """Return the error for an annotation that no JSON value can be decoded to."""
    names = set(dir(kind))
    is_for_pydantic = "__get_pydantic_core_schema__" in names and "pydantic" in sys.modules
    return _refusal(kind, _advise_on_class(kind, names) or _NOT_RESTORED * is_for_pydantic)


def refuse_value(value: Any) -> TypeError:
    """Return the error for a value that has no JSON form."""
    return _refusal(type(value), advise_on_value(value))


def _refusal(kind: type, advice: str) -> TypeError:
    name = f"numpy.{kind.__qualname__}" if kind.__module__ == "numpy" else kind.__qualname__
    return TypeError(f"type {name} has no JSON form. {advice}" if advice else f"type {name} has no JSON form")


def advise_on_value(value: Any) -> str:
    """Return the conversion for a value that has no JSON form."""
    if is_job(value):
        return "Use its .id. For that job's result, write task.prepare(...).output in place of task.enqueue(...)"
    if Encrypted in type(value).__mro__:  # only Django refuses it
        return SEND_AS_TEXT
    if _is_lazy(value):
        return "Convert a lazy value to what it stands for, as with str() or list()"
    if value.__class__ is not type(value) and value.__class__.__module__ == "builtins":  # Django's `SimpleLazyObject`
        return f"Convert it with {value.__class__.__name__}()"
    names = set(dir(value))
    for needed, advice in _BY_ATTRIBUTES:
        if needed <= names:
            return advice
    if isinstance(value, Iterator) and "read" not in names:
        return "Convert it with list()"
    return _advise_on_class(type(value), names) or _advise_on_shape(names)


def _advise_on_shape(names: set[str]) -> str:
    if {"keys", "__getitem__"} <= names:
        return "Convert it with dict()"
    if "__len__" in names and not names.isdisjoint(("__iter__", "__getitem__")):
        return "Convert it with list()"
    return "Convert it with str(), or pass its data as a dict"


def _advise_on_class(kind: type, names: set[str]) -> str:
    if kind.__module__ == "numpy":
        return "Convert it to a Python value" if is_numpy_scalar(kind) else "Convert it with .tolist()"
    if "__get_pydantic_core_schema__" in names and "pydantic" not in sys.modules:
        return "pydantic can convert it, so import pydantic in the task's module"
    if not _ORM_ATTRIBUTES.isdisjoint(names) or kind.__module__.startswith("sqlalchemy."):
        return _USE_ID
    return _SAVE_FILE if {"read", "seek"} <= names or {"stream", "filename"} <= names else ""


def advise_on_form(kind: type) -> str:
    """Return how to send the data or the errors of a form of Flask or Django, or "" for any other type."""
    if hasattr(kind, "get_json_data"):
        return "Convert the errors of a form with .get_json_data()."
    if not (issubclass(kind, dict) and hasattr(kind, "getlist")):
        return ""
    method = "to_dict" if hasattr(kind, "to_dict") else "dict"
    return (
        f"{kind.__name__} holds a list for each key. To send one value per key, convert it with .{method}(). "
        "To send the lists, use dict(data.lists())."
    )
