"""Checks a step's function, identifies its calls, and encodes and decodes its results."""

import functools
import hashlib
import inspect
import typing
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, ClassVar

import msgspec

from dibs.errors import BadArguments, BadName, BadOption, BadTask, UsageError
from dibs.functions.annotations import resolve_all, signature_of
from dibs.functions.decorators import read_parameters
from dibs.functions.module import name_program
from dibs.functions.normalizer import Normalizer
from dibs.functions.places import Place
from dibs.model.codec import SCALARS, HasPlaceholder, one_line
from dibs.model.names import MAIN
from dibs.model.serialization.encrypted import is_new_secret
from dibs.model.steps import Identity
from dibs.process.lazy_property import LazyProperty
lazy from dibs.model.serialization.records import layout_of
lazy from dibs.values.shapes import fill_variables

#: The most characters of a step's name.
_NAME_CHARACTERS = 200
#: The most classes for which a generic step keeps the place of its result. A program may create them as it runs.
_MOST_RESULT_TYPES = 64


class StepSignature:
    """One declared step. See `dibs.step` for the arguments and the errors."""

    #: The names of all steps that this process has declared.
    declared: ClassVar[set[str]] = set()

    def __init__(self, function: Callable[..., Any], name: str | None, by: str | Sequence[str] | None) -> None:
        _check_function(function)
        self.function = function
        module = name_program(inspect.unwrap(function).__globals__) if function.__module__ in MAIN else None
        #: The function's name in every process.
        self.origin = f"{module or function.__module__}.{function.__qualname__}"
        name = self.origin if name is None else name
        if not (isinstance(name, str) and name.isprintable() and 0 < len(name) <= _NAME_CHARACTERS):
            raise BadName(f"Step name {name!r:.220}: must have 1 to {_NAME_CHARACTERS} printable characters.")
        self.name = str.__str__(name)  # msgspec does not write a subclass of str
        self._signature = read_parameters(function).signature
        known = list(self._signature.parameters)
        given = known if by is None else by if isinstance(by, list | tuple | set | frozenset) else [by]
        for each in given:
            if each not in known:
                raise BadOption(
                    f"by={each!r} is not a parameter of step {name}. Give one name or a tuple of names from: "
                    f"{', '.join(known) or '(no parameters)'}."
                )
        self._by = sorted(set(map(str, given)))
        self._results: dict[tuple[Any, ...], Place] = {}
        self.declared.add(self.name)

    def bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return the argument of each parameter."""
        __tracebackhide__ = True
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:  # as outside a job
            raise TypeError(f"{self.function.__qualname__}() {error}") from None
        bound.apply_defaults()
        return bound.arguments

    def identify(self, arguments: Mapping[str, Any]) -> Identity:
        """Return the digests of a call's identifying arguments, or raise `BadArguments`."""
        __tracebackhide__ = True
        normalizer = _Identity()
        forms, key = self._digest(arguments, normalizer)
        dropped: dict[int, int] = {}
        for owner, fields, defaults in (("", forms, self._defaults), *normalizer.records):
            for name, default in defaults.items():
                if name in fields and msgspec.json.encode(fields[name]) == default:
                    del fields[name]
                    dropped[zlib.crc32(f"{owner}.{name}".encode())] = zlib.crc32(default)
        return Identity(key, hashlib.sha256(msgspec.json.encode(forms)).digest()[:16], dropped)

    def _digest(self, arguments: Mapping[str, Any], normalizer: _Identity) -> tuple[dict[str, Any], bytes]:
        __tracebackhide__ = True
        forms, digest = {}, hashlib.sha256()
        for name in self._by:
            try:
                forms[name] = normalizer.convert(arguments[name])
                digest.update(msgspec.json.encode([name, forms[name]]))
            except _ERRORS as error:
                others = tuple(each for each in self._signature.parameters if each in self._by and each != name)
                advice = f" If the others decide the result, write @step(by={others!r})." if others else ""
                raise BadArguments(
                    f"Parameter {name!r} of step {self.name} cannot identify a call: {one_line(error)}. Add a "
                    f"parameter for its id, and name that in by= instead.{advice}"
                ) from None
        return forms, digest.digest()[:16]

    @LazyProperty
    def _defaults(self) -> dict[str, bytes]:
        empty: dict[Any, Any] = {inspect.Parameter.VAR_POSITIONAL: (), inspect.Parameter.VAR_KEYWORD: {}}
        given = {name: empty.get(each.kind, each.default) for name, each in self._signature.parameters.items()}
        return _forms_of({name: given[name] for name in self._by if given[name] is not inspect.Parameter.empty})

    def has_changed(self, key: bytes, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Tell whether the identifying arguments of a call no longer have this digest."""
        if SCALARS.issuperset(map(type, (*args, *kwargs.values()))):
            return False
        try:
            return self._digest(self.bind(args, kwargs), _Identity())[1] != key
        except BadArguments:
            return True

    def result(self, arguments: Mapping[str, Any], *, is_private: bool) -> Place:
        """Return the place of a call's result, or raise `BadTask`. An argument for `type[M]` decides what `M` is."""
        hint, variables = self._result_hint
        classes = {each: arguments[name] for name, each in variables.items() if _is_annotation(arguments.get(name))}
        if (place := self._results.get(key := (is_private, *classes.items()))) is None:
            hint = fill_variables(hint, classes) if classes else hint
            place = Place(hint, f"The result of step {self.name}", "result", is_private=is_private)
            if (problem := place.find_problem()) is not None:
                raise BadTask(
                    f"The result of step {self.name} is annotated {hint!r}, which cannot be restored from JSON: "
                    f"{problem}. Return only the fields that the task needs."
                )
            if len(self._results) < _MOST_RESULT_TYPES:
                self._results[key] = place
        return place

    @LazyProperty
    def _result_hint(self) -> tuple[Any, dict[str, Any]]:
        """The return annotation, which may name a class of a later line, and the variable of each `type[M]`."""
        hints, unresolved = resolve_all(self.function)
        if "return" in unresolved:
            raise BadTask(
                f"The return annotation of step {self.name} can't be resolved: {one_line(unresolved['return'])}. "
                "Import what it names at run time, not under TYPE_CHECKING."
            )
        variables = {
            name: variable
            for name, hint in hints.items()
            for member in (typing.get_args(hint) if typing.get_origin(hint) is typing.Union else [hint])
            if typing.get_origin(member) in (type, typing.TypeForm)
            for variable in typing.get_args(member)
            if isinstance(variable, typing.TypeVar)
        }
        return hints.get("return", Any), variables


class _Unstable(UsageError):
    """`Normalizer` would try another form after `BadArguments`."""


_ERRORS = (BadArguments, HasPlaceholder, _Unstable, RecursionError, UnicodeError)


class _Identity(Normalizer):
    """Also tells `Charge(5)` from `Refund(5)`, and models by their private attributes. A class counts by its name."""

    def __init__(self) -> None:
        super().__init__(lambda _: True)
        #: For each record, outer ones first: the name of its class, and the forms of its fields and defaults.
        self.records: list[tuple[str, dict[str, Any], dict[str, bytes]]] = []

    def _convert(self, value: Any) -> Any:
        if type(value) in SCALARS or type(value) is list or type(value) is dict:
            return super()._convert(value)
        if is_new_secret(value):
            raise _Unstable("a new Secret has another token in each run")
        if isinstance(value, float) and (value != value or abs(value) == float("inf")):  # noqa: PLR0124 -- NumPy's too
            return {"float": repr(value)}
        if _is_annotation(value):
            return {"class": value.__qualname__ if isinstance(value, type) else repr(value)}
        kind: Any = type(value)
        place = len(self.records)
        form = super()._convert(value)
        if type(form) is dict and type(fields := form.get(kind.__name__)) is dict and layout_of(kind) is not None:
            self.records.insert(place, (kind.__name__, fields, _constant_defaults(kind)))
        private = getattr(value, "__pydantic_private__", None)
        return [form, super()._convert(private)] if private else form


def _is_annotation(value: Any) -> bool:
    return isinstance(value, type) or typing.get_origin(value) is not None


@functools.lru_cache(1024)
def _constant_defaults(kind: Any) -> dict[str, bytes]:
    """A factory counts only if it makes an empty container: an id or a time must still tell two calls apart."""
    return _forms_of(layout.constant_defaults() if (layout := layout_of(kind)) else {})


def _forms_of(defaults: Mapping[str, Any]) -> dict[str, bytes]:
    forms = {}
    for name, default in defaults.items():
        with suppress(*_ERRORS):
            forms[name] = msgspec.json.encode(_Identity().convert(default))
    return forms


def _check_function(function: Callable[..., Any]) -> None:
    name = getattr(function, "__qualname__", f"This {type(function).__name__}")
    inner = inspect.unwrap(function) if inspect.isfunction(function) else function
    is_in_class = not f".{name}".rpartition(".")[0].endswith(">") and "." in name
    if inspect.ismethod(inner) or (
        inspect.isfunction(inner) and is_in_class and list(signature_of(inner).parameters)[:1] in (["self"], ["cls"])
    ):
        raise BadTask(
            f"{name} is a method, so two objects could get each other's results. Make the step a function, and pass "
            "it what tells the objects apart."
        )
    if not inspect.isfunction(inner):
        advice = f" To name a step, write @step(name={function!r:.80})." if isinstance(function, str) else ""
        raise BadTask(f"{name} is not a function, so it cannot be a step.{advice or ' Put @step directly on a def.'}")
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise BadTask(f"{name} is a generator, so it has no result to save. Write its items to a Stream, and return.")
    if signature_of(function).return_annotation is inspect.Signature.empty:
        raise BadTask(
            f"Step {name} needs a return annotation, by which its saved result is restored. Add one, such as "
            "-> str or -> None."
        )
