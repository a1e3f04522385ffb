"""Finds the parts of a wrapper's source that can run if the caller has left out one keyword.

A wrapper that sets `kwargs["email"]` only under `if "email" in kwargs` changes that argument, and does not supply it.
A condition that is not understood can be true or false.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterator, Sequence


class AbsentKeyword:
    """A run of a wrapper whose `kwargs` lack one key. `nodes` are all nodes of its body."""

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
