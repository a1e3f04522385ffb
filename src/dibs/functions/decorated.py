"""The signature of a task whose decorators add or change arguments.

A call is valid if it fits the parameters that the decorators leave to the caller, or else the function's own. So a
wrapper's source can only allow further calls, and a wrong reading of it refuses no call and kills no stored job.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from dibs.errors import BadArguments, BadTask
from dibs.functions.decorators import OuterParameters, read_parameters
from dibs.functions.signature import Selector, Signature
lazy from dibs.functions.signature import Inputs
lazy from dibs.model.body import Arguments


def make_signature(
    function: Callable[..., Any], name: str, *, is_private: bool = False, is_lenient: bool = False
) -> Signature:
    """Return the signature of a task's function, or raise `BadTask`."""
    try:
        outer = read_parameters(function)
    except (TypeError, ValueError) as error:
        raise BadTask(f"{function!r} can't be task {name}: {error}. Wrap it in your own function.") from None
    if outer.signature is not outer.declared:
        own = outer._replace(signature=outer.declared, supplied=frozenset())
        with suppress(BadTask):  # only the decorators make a checkpoint keyword-only
            declared = Signature(function, name, own, is_private=is_private, is_lenient=is_lenient)
            return _DecoratedSignature(function, name, outer, declared)
    return Signature(function, name, outer, is_private=is_private, is_lenient=is_lenient)


class _DecoratedSignature(Signature):
    """Passes each call that the outer parameters refuse to `declared`."""

    def __init__(self, function: Callable[..., Any], name: str, outer: OuterParameters, declared: Signature) -> None:
        super().__init__(function, name, outer, is_private=declared._is_private, is_lenient=declared._is_lenient)  # noqa: SLF001
        self._declared = declared
        self._orders = declared._orders = [self._positional, declared._positional]  # noqa: SLF001
        declared.other_results = lambda: self.other_results()  # noqa: PLW0108 -- the app replaces it
        #: Without a supplied argument, the function's own parameters explain a refusal best.
        self._is_supplied = _required(outer.signature) != _required(outer.declared)

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        return self._with_either(lambda each: Signature.encode(each, args, kwargs))

    def encode_with(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], inputs: Inputs
    ) -> tuple[bytes, tuple[list[Any], dict[str, Any]]]:
        return self._with_either(lambda each: Signature.encode_with(each, args, kwargs, inputs))

    def moved_keywords(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Sequence[str]:
        return self._with_either(lambda each: Signature.moved_keywords(each, args, kwargs))

    def decode(self, body: bytes) -> tuple[list[Any], dict[str, Any]]:
        return self._with_either(lambda each: Signature.decode(each, body))

    def decode_each(self, call: Arguments) -> tuple[list[Any], dict[str, Any]]:
        return self._with_either(lambda each: Signature.decode_each(each, call))

    def _with_either[T](self, use: Callable[[Signature], T]) -> T:
        try:
            return use(self)
        except BadArguments as error:
            refusal = error
        try:
            return use(self._declared)
        except BadArguments:
            if not self._is_supplied:
                raise
        except BadTask:  # a supplied parameter needs no JSON form
            pass
        raise refusal

    def select(self, option: str, names: str | Sequence[str]) -> Selector:
        outer, declared = super().select(option, names), self._declared.select(option, names)
        return lambda args, kwargs: (outer if self._is_outer(args, kwargs) else declared)(args, kwargs)

    def select_all(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        return Signature.select_all(self if self._is_outer(args, kwargs) else self._declared, args, kwargs)

    def shown_for(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> inspect.Signature:
        return self.shown if self._is_outer(args, kwargs) else self._declared.shown

    def _is_outer(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        try:
            self._signature.bind_partial(*args, **kwargs)
        except TypeError:
            return False
        return True

    def expect_one(self, kind: type) -> None:
        Signature.expect_one(self if 1 in self._fitting else self._declared, kind)


def _required(signature: inspect.Signature) -> list[str]:
    return [name for name, each in signature.parameters.items() if each.default is each.empty]
