"""Reads from a wrapper's source which arguments it adds, as in `function(session, *args, **kwargs)`.

There is an answer only if each call of the wrapped function passes on all that the wrapper has received, and adds
positional arguments at the same places. No code of the wrapper runs.
"""

import ast
import functools
import inspect
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Any, NamedTuple

_Definition = ast.FunctionDef | ast.AsyncFunctionDef


class Supply(NamedTuple):
    """The arguments that a wrapper adds to a call."""

    #: The places of positional arguments.
    places: frozenset[int]
    #: Keywords that it always adds, and keywords that a caller may pass too.
    keywords: frozenset[str]
    optional: frozenset[str]
    #: The optional keywords that it sets only if the caller has passed them.
    changed: frozenset[str]
    #: Whether it may add keywords that its source does not name.
    may_add_more: bool
    #: The wrapper's own positional parameters.
    relayed: frozenset[str]
    #: Whether it looks into `args`, and into `kwargs`.
    reads_args: bool
    reads_kwargs: bool
    #: Whether it cannot take or add any other argument.
    is_complete: bool


def read_supply(wrapper: Any) -> Supply | None:
    """Return what a wrapper adds to the call of its `__wrapped__`; None if its source does not tell."""
    inner, callees = wrapper.__wrapped__, set()
    if type(wrapper) is FunctionType:
        for name, cell in zip(wrapper.__code__.co_freevars, wrapper.__closure__ or (), strict=True):
            with suppress(ValueError):  # the cell is empty
                if cell.cell_contents is inner:
                    callees.add(name)
        return _read(wrapper.__code__, frozenset(callees), is_method=False)
    if type(method := type(wrapper).__call__) is FunctionType:
        own = method.__code__.co_varnames[0]
        callees = {f"{own}.{name}" for name, value in getattr(wrapper, "__dict__", {}).items() if value is inner}
        return _read(method.__code__, frozenset(callees), is_method=True)
    return None


@functools.lru_cache(256)
def _read(code: CodeType, callees: frozenset[str], *, is_method: bool) -> Supply | None:
    if (definition := _parse(code)) is None:
        return None
    declared = definition.args
    if None in declared.kw_defaults:  # it requires a keyword of its own
        return None
    own = [each.arg for each in (*declared.posonlyargs, *declared.args)][is_method:]
    args, kwargs = (each.arg if each else None for each in (declared.vararg, declared.kwarg))
    nodes = [node for statement in definition.body for node in ast.walk(statement)]
    calls = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) in callees]
    names = [node for node in nodes if isinstance(node, ast.Name)]
    rebound = {name.id for name in names if isinstance(name.ctx, ast.Store)}
    rebound.update(node.arg for node in nodes if isinstance(node, ast.arg))
    found = {_added_places(call, own, args, kwargs) for call in calls}
    if args in rebound or len(found) != 1 or (places := found.pop()) is None:
        return None
    added = [{each.arg for each in call.keywords if each.arg and each.arg not in own} for call in calls]
    reads_args, reads_kwargs = (sum(name.id == each for name in names) > len(calls) for each in (args, kwargs))
    always = set() if reads_kwargs else set.intersection(*added) - {each.arg for each in declared.kwonlyargs}
    optional = {key for node in nodes for key in _stored_keys(node, kwargs)}.union(*added) - always

    def is_supplied(key: str) -> bool:
        reached = list(AbsentKeyword(nodes, kwargs, key).walk(definition.body))
        is_added = any(each.arg == key and each in reached for call in calls for each in call.keywords)
        return is_added or any(key in _stored_keys(node, kwargs) for node in reached)

    return Supply(
        places,
        frozenset(always),
        frozenset(optional),
        frozenset(key for key in optional if not is_supplied(key)),
        any(_may_add_keys(node, kwargs) for node in nodes),
        frozenset(own),
        reads_args,
        reads_kwargs,
        is_complete=not (own or declared.kwonlyargs or reads_kwargs),
    )


def _parse(code: CodeType) -> _Definition | None:
    try:
        source = inspect.getsource(code)
        tree = ast.parse(f"if True:\n{source}" if source[0].isspace() else source)
    except Exception:  # noqa: BLE001 -- the file may be missing, or may have changed in any way since its import
        return None
    found = next((node for node in ast.walk(tree) if isinstance(node, _Definition)), None)
    return found if found is not None and found.name == code.co_name else None


def _added_places(call: ast.Call, own: list[str], args: str | None, kwargs: str | None) -> frozenset[int] | None:
    """Return the places of the positional arguments that a call adds; None unless it passes on the wrapper's own."""
    keywords = [ast.unparse(each) for each in call.keywords]
    given = [ast.unparse(each) for each in call.args]
    expected = [name for name in own if f"{name}={name}" not in keywords] + [f"*{args}"] * bool(args)
    if [each for each in given if each in expected or each.startswith("*")] != expected:
        return None
    if [each for each in keywords if each.startswith("**")] != [f"**{kwargs}"] * bool(kwargs):
        return None
    if args and given[-1] != f"*{args}":  # the place of an argument behind `*args` depends on the call
        return None
    return frozenset(place for place, each in enumerate(given) if each not in expected)


def _stored_keys(node: ast.AST, kwargs: str | None) -> list[str]:
    """Return the keys that `kwargs["key"] = …`, `kwargs.setdefault("key", …)` or `kwargs.update(key=…)` sets."""
    match node:
        case ast.Subscript(ast.Name(name), ast.Constant(str(key)), ast.Store()) | ast.Call(
            ast.Attribute(ast.Name(name), "setdefault"), [ast.Constant(str(key)), _]
        ) if name == kwargs:
            return [key]
        case ast.Call(ast.Attribute(ast.Name(name), "update"), _, keywords) if name == kwargs:
            return [each.arg for each in keywords if each.arg]
        case _:
            return []


def _may_add_keys(node: ast.AST, kwargs: str | None) -> bool:
    """Tell whether a node may put a key into `kwargs` that `_stored_keys` does not return."""
    match node:
        case ast.Name(name, ast.Store()) | ast.Call(ast.Attribute(ast.Name(name), "update"), [_]) if name == kwargs:
            return True
        case ast.Subscript(ast.Name(name), key, ast.Store()) | ast.Call(
            ast.Attribute(ast.Name(name), "setdefault"), [key, _]
        ) if name == kwargs:
            return not isinstance(key, ast.Constant)
        case ast.Call(function, given, keywords):
            is_update = ast.unparse(function) == f"{kwargs}.update" and any(each.arg is None for each in keywords)
            return is_update or any(isinstance(each, ast.Name) and each.id == kwargs for each in given)
        case _:
            return False


class AbsentKeyword:
    """A run of a wrapper whose `kwargs` lack one key. `nodes` are all nodes of its body.

    A wrapper that sets `kwargs["email"]` only under `if "email" in kwargs` changes that argument, and does not supply
    it. A condition that is not understood can be true or false.
    """

    def __init__(self, nodes: Sequence[ast.AST], kwargs: str | None, key: str) -> None:
        self._tests = {f"{key!r} in {kwargs}": False, f"{key!r} not in {kwargs}": True}
        #: The expressions whose value is None, and those that raise `KeyError`.
        self._nones = {f"{kwargs}.get({key!r})", f"{kwargs}.get({key!r}, None)", f"{kwargs}.pop({key!r}, None)"}
        self._failing = {f"{kwargs}[{key!r}]", f"{kwargs}.pop({key!r})"}
        stores = Counter(node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store))
        for node in nodes:
            match node:
                case ast.Assign([ast.Name(name)], value) | ast.NamedExpr(ast.Name(name), value) if stores[name] == 1:
                    for known in (self._nones, self._failing):
                        if ast.unparse(value) in known:
                            known |= {name, ast.unparse(node)}

    def walk(self, nodes: Sequence[ast.AST]) -> Iterator[ast.AST]:
        """Yield the nodes that can run to their end, with all such nodes inside them."""
        for node in nodes:
            match node:
                case ast.If(test, body, other) if (truth := self._evaluate(test)) is not None:
                    branch = body if truth else other
                    yield from self.walk([test, *branch])
                    if branch and isinstance(branch[-1], ast.Return | ast.Raise):
                        return
                case ast.IfExp(test, first, second) if (truth := self._evaluate(test)) is not None:
                    yield from self.walk([test, first if truth else second])
                case ast.Assign(value=value) | ast.AugAssign(target=value) | ast.Expr(value) if self._fails(value):
                    pass
                case _:
                    yield node
                    for _, field in ast.iter_fields(node):  # a `return` ends only its own block
                        parts = field if isinstance(field, list) else [field]
                        yield from self.walk([each for each in parts if isinstance(each, ast.AST)])

    def _fails(self, node: ast.AST) -> bool:
        if isinstance(node, ast.IfExp | ast.BoolOp | ast.Lambda):  # its parts may not be evaluated
            return False
        return ast.unparse(node) in self._failing or any(map(self._fails, ast.iter_child_nodes(node)))

    def _evaluate(self, test: ast.expr) -> bool | None:
        match test:
            case ast.UnaryOp(ast.Not(), operand):
                return None if (truth := self._evaluate(operand)) is None else not truth
            case ast.BoolOp(ast.And(), values):
                return False if False in map(self._evaluate, values) else None
            case ast.Compare(left, [ast.IsNot()], [ast.Constant(None)]) | ast.Call(
                ast.Name("isinstance"), [left, ast.Name() | ast.Attribute()]
            ):
                return False if ast.unparse(left) in self._nones else None
            case _:
                return False if ast.unparse(test) in self._nones else self._tests.get(ast.unparse(test))
