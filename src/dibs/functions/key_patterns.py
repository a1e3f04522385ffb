"""Tells which JSON values go into a key or a tag unchanged, so that a producer without Python can compute it.

A pattern is a regular expression for a value's JSON. It has only syntax that Python and PostgreSQL share.
"""
# ruff: noqa: SLF001 -- a name without an underscore on `Signature` would be public

from contextlib import suppress
from copy import copy

from msgspec import inspect as shapes

from dibs.functions.signature import Signature

_TEXT, _INTEGER, _BOOLEAN, _NULL = '".*"', "-?[0-9]+", "true|false", "null"
#: For a header, and for a parameter without an annotation.
UNTYPED = f"{_TEXT}|{_INTEGER}|{_BOOLEAN}|{_NULL}"
_BY_SHAPE: dict[type[shapes.Type], str] = {
    shapes.StrType: _TEXT,
    shapes.IntType: _INTEGER,
    shapes.BoolType: _BOOLEAN,
    shapes.NoneType: _NULL,
    shapes.UUIDType: '"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"',
    shapes.DateType: '"[0-9]{4}-[0-9]{2}-[0-9]{2}"',
    **dict.fromkeys((shapes.AnyType, shapes.LiteralType, shapes.EnumType), UNTYPED),
}


def pattern_of(signature: Signature, parameter: str) -> str:
    """Return the pattern of a parameter, or "" if no value is sure to stay unchanged."""
    scratch = copy(signature)  # a signature resolves its annotations once, and their names may not exist yet
    with suppress(Exception):  # the task's own calls report an annotation that cannot be used
        decoder = scratch._make_place(parameter, parameter).carrier.decoder
        if decoder and parameter in scratch._keywords and parameter not in scratch._unresolved:
            return _pattern(shapes.type_info(decoder.type))
    return ""


def _pattern(shape: shapes.Type) -> str:
    if isinstance(shape, shapes.Metadata):
        return _pattern(shape.type)
    if isinstance(shape, shapes.UnionType):
        return "|".join(filter(None, map(_pattern, shape.types)))
    return _BY_SHAPE.get(type(shape), "")
