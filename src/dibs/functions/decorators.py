"""The parameters that a caller passes to a decorated function.

`functools.wraps` shows those of the innermost function, including any that a decorator supplies. These are taken out
where `wrapper_source.py` can read them. Any other decorator is named in the error of a call that does not fit.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from inspect import Parameter
from types import FunctionType
from typing import Any, NamedTuple

from dibs.functions.annotations import signature_of
from dibs.functions.wrapper_source import Supply, read_supply

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
#: The attribute of `OuterParameters.declared` on a function that stands in for a decorated one.
DECLARED = "_dibs_declared"
#: The attribute that marks a stand-in which passes each call on as it was written.
KEEPS_KEYWORDS = "_dibs_keeps_keywords"


class OuterParameters(NamedTuple):
    """A function as its callers see it."""

    signature: inspect.Signature
    #: The parameters of the innermost function. It is the same object if no decorator adds or changes an argument.
    declared: inspect.Signature
    #: The parameters whose argument a decorator can supply or replace.
    supplied: frozenset[str]
    #: Whether the function gets keywords by position where it can, because a decorator may look into `args`.
    needs_positions: bool
    #: Whether a decorator may look into `kwargs`.
    may_read_kwargs: bool
    #: Whether the function takes a keyword just as Python would pass it, without a decorator between.
    is_bare: bool
    #: Sentences for an error, with a leading space. Empty if the signature is certain.
    advice: str


def read_parameters(function: Callable[..., Any]) -> OuterParameters:
    """Return the parameters that the decorators leave to the caller."""
    whole = signature_of(function)
    signature, supplied, unclear = whole, set[str](), []
    layers = [(wrapper, read_supply(wrapper)) for wrapper in _wrappers(function)]
    may_add_more = any(supply is None or supply.may_add_more for _, supply in layers)
    for wrapper, supply in reversed(layers):
        if supply is None or not supply.is_complete:
            unclear.append(name_decorator(wrapper))
        if supply is not None and (supply.places or supply.keywords or supply.optional):
            with suppress(ValueError):  # a required parameter would follow an optional one
                known = supply._replace(changed=frozenset()) if may_add_more else supply
                signature = signature.replace(parameters=_take_out(known, list(signature.parameters.values())))
            supplied.update(supply.keywords, supply.optional)
    supplied.update(whole.parameters.keys() - signature.parameters.keys())
    may_read_args = any(supply is None or supply.reads_args or supply.relayed for _, supply in layers)
    may_read_kwargs = any(supply is None or supply.reads_kwargs for _, supply in layers)
    is_bare = type(function) is FunctionType and (
        KEEPS_KEYWORDS in vars(function) or vars(function).keys().isdisjoint(("__wrapped__", "__signature__"))
    )
    needs_positions = not is_bare and (may_read_args or not may_read_kwargs)
    advice = (
        f" If the decorator {' or '.join(unclear)} supplies or changes arguments, dibs cannot see that. Then call "
        "the decorated function from a separate task that has only the caller's parameters."
    )
    declared = getattr(function, DECLARED, whole) if type(function) is FunctionType else whole
    return OuterParameters(
        signature, declared, frozenset(supplied), needs_positions, may_read_kwargs, is_bare, advice if unclear else ""
    )


def name_decorator(wrapper: object) -> str:
    """Return the name of the decorator that has made a wrapper. `functools.wraps` has replaced the wrapper's own."""
    if type(wrapper) is FunctionType:
        return f"{wrapper.__globals__.get('__name__')}.{wrapper.__code__.co_qualname.partition('.<locals>')[0]}"
    return f"{type(wrapper).__module__}.{type(wrapper).__qualname__}"


def _wrappers(function: Any) -> Iterator[Any]:
    """Yield the wrappers from the outside in, as far as one that declares its signature."""
    while not inspect.ismethod(function) and (inner := getattr(function, "__wrapped__", None)) is not None:
        if getattr(function, "__signature__", None) is not getattr(inner, "__signature__", None):
            return
        yield function
        function = inner


def _take_out(supply: Supply, parameters: list[Parameter]) -> list[Parameter]:
    parameters = [p for place, p in enumerate(parameters) if not (p.kind in _POSITIONAL and place in supply.places)]
    left: list[Parameter] = []
    needs_keyword = False
    for place, each in enumerate(parameters):
        default = each.default
        if each.kind in _NAMED and each.name in supply.keywords | supply.optional:
            # A positional argument in this place would collide with the wrapper's keyword, unless it checks for one.
            is_last = all(p.default is not p.empty for p in parameters[place + 1 :] if p.kind in _POSITIONAL)
            needs_keyword |= not (supply.reads_args and each.name in supply.optional and is_last)
            if default is each.empty and each.name not in supply.changed:
                if each.name in supply.keywords:
                    continue
                default = None
        if not needs_keyword or each.name in supply.relayed or each.kind is Parameter.VAR_KEYWORD:
            left.append(each.replace(default=default))
        elif each.kind is not Parameter.VAR_POSITIONAL:
            left.append(each.replace(default=default, kind=Parameter.KEYWORD_ONLY))
    return sorted(left, key=lambda each: each.kind)
