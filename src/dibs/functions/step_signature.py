"""Checks a step's function, identifies its calls, and encodes and decodes its results."""

import hashlib
import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from dibs.errors import BadArguments, BadName, BadOption, BadTask, UsageError
from dibs.functions.annotations import find_problem, resolve_all, signature_of, with_pydantic
from dibs.functions.decorators import read_parameters
from dibs.functions.items import ItemType
from dibs.functions.module import MAIN, name_program
from dibs.functions.normalizer import Normalizer
from dibs.model.codec import SCALARS, HasPlaceholder, one_line
from dibs.model.serialization.encrypted import is_new_secret

#: The most characters of a step's name.
_NAME_CHARACTERS = 200


class StepSignature:
    """One declared step. See `dibs.step` for the arguments and the errors."""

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
        self._results: dict[bool, ItemType] = {}

    def identify(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Return the digest of a call's identifying arguments, or raise `BadArguments`."""
        __tracebackhide__ = True
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:  # as outside a job
            raise TypeError(f"{self.function.__qualname__}() {error}") from None
        bound.apply_defaults()
        digest = hashlib.sha256()
        for name in self._by:
            try:
                digest.update(msgspec.json.encode([name, _Identity().convert(bound.arguments[name])]))
            except (BadArguments, HasPlaceholder, _Unstable, RecursionError, UnicodeError) as error:
                others = tuple(each for each in self._signature.parameters if each in self._by and each != name)
                advice = f" If the others decide the result, write @step(by={others!r})." if others else ""
                raise BadArguments(
                    f"Parameter {name!r} of step {self.name} cannot identify a call: {one_line(error)}. Add a "
                    f"parameter for its id, and name that in by= instead.{advice}"
                ) from None
        return digest.digest()[:16]

    def has_changed(self, digest: bytes, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Tell whether the identifying arguments of a call no longer have this digest."""
        if SCALARS.issuperset(map(type, (*args, *kwargs.values()))):
            return False
        try:
            return self.identify(args, kwargs) != digest
        except BadArguments:
            return True

    def results(self, *, is_private: bool) -> ItemType:
        """Return the type of the results, or raise `BadTask`. Its annotation may name a class of a later line."""
        if is_private not in self._results:
            hints, unresolved = resolve_all(self.function)
            if "return" in unresolved:
                raise BadTask(
                    f"The return annotation of step {self.name} can't be resolved: {one_line(unresolved['return'])}. "
                    "Import what it names at run time, not under TYPE_CHECKING."
                )
            hint = hints.get("return", Any)
            if (problem := find_problem(with_pydantic(hint))) is not None:
                raise BadTask(
                    f"The result of step {self.name} is annotated {hint!r}, which cannot be restored from JSON: "
                    f"{problem}. Return only the fields that the task needs."
                )
            self._results[is_private] = ItemType(f"step {self.name}", "The result", hint, is_private=is_private)
        return self._results[is_private]


class _Unstable(UsageError):
    """`Normalizer` would try another form after `BadArguments`."""


class _Identity(Normalizer):
    """Also tells `Charge(5)` from `Refund(5)`, and models by their private attributes."""

    def _convert(self, value: Any) -> Any:
        if is_new_secret(value):
            raise _Unstable("a new Secret has another token in each run")
        if isinstance(value, float) and not math.isfinite(value):  # JSON has only null for them
            return {"float": repr(value)}
        if type(value) not in SCALARS and (private := getattr(value, "__pydantic_private__", None)):
            return [super()._convert(value), super()._convert(private)]
        return super()._convert(value)

    def _read_fields(self, value: Any) -> dict[str, Any] | None:
        fields = super()._read_fields(value)
        return None if fields is None else {type(value).__name__: fields}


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
