"""In msgspec 0.19, which dibs supports, `DecodeError` is not a `ValueError`."""

import ast
import re

from tests.support.source_imports import MODULES

DECODING = re.compile(r"msgspec\.(\w+\.decode|json\.format|convert)\(|DECODER\.decode\(")


def test_no_handler_takes_an_error_of_msgspec_for_a_value_error():
    handlers = {
        f"{name}, line {node.lineno}": " ".join(ast.unparse(each.type) for each in node.handlers)
        for name, path in MODULES.items()
        if DECODING.search(source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Try) and any(DECODING.search(ast.unparse(each)) for each in node.body)
    }

    assert handlers
    assert [place for place, caught in handlers.items() if "ValueError" in caught and "msgspec." not in caught] == []
