"""Any program can write to a queue. Its JSON reads as in 0.7.0, and its fix selects only annotated classes."""

import dataclasses
import json
import sys
from decimal import Decimal
from typing import Any

import pydantic
import pytest

from dibs import BadArguments
from tests.values import samples
from tests.values.places import declare, exactly
from tests.values.samples import DAY, NOON, ZIP, Declined, Document, Invoice, Paid

BUILT = []


@dataclasses.dataclass
class Command:
    """No annotation names this class."""

    title: str = ""

    def __new__(cls, *_args, **_kwargs):
        BUILT.append(cls)
        return super().__new__(cls)


def read(app, hint, value, fix=None):
    """Return the argument that a worker reads from a body that another program has written."""
    body = {"args": [value]} | ({} if fix is None else {"names": ["value"], "fixes": [{"untyped": fix}]})
    (argument,), _ = declare(app, lambda value: None, value=hint).signature.decode(json.dumps(body).encode())
    return argument


def steps_that_name(name):
    return [["object", name, {}, []], ["as", name, []], ["member", name, False], ["member", name, True]]


@pytest.mark.parametrize(
    ("hint", "stored", "expected"),
    [
        (Any, {"7": ["9.90"], "untyped": [["is", [1]]]}, {"7": ["9.90"], "untyped": [["is", [1]]]}),
        (dict[int, Decimal], {"7": "Infinity"}, {7: Decimal("Infinity")}),
        (float, 1, 1.0),
        (bytes, "UEsDBPv/", ZIP),
        (tuple[type(DAY), type(NOON)], ["2030-01-01", "2030-01-01T12:00:00Z"], (DAY, NOON)),
        (Document, {"title": "a", "total": 3}, Document("a")),
        (samples.Stored, {"document": 1, "page": 2}, {"document": 1}),
        (Paid, {"order": "7", "note": "a"}, Paid(order=7)),
        (Declined | Paid, {"order": 7}, Declined(order=7)),
        (samples.Hook, {"url": str(samples.URL), "signature": "YQ=="}, samples.Hook(samples.URL, signature=b"a")),
    ],
    ids=range(10),
)
def test_json_without_names_and_fixes_is_decoded_by_the_annotation(app, hint, stored, expected):
    assert exactly(read(app, hint, stored)) == exactly(expected)


@pytest.mark.parametrize(
    ("hint", "stored"), [(Paid, {"order": None}), (pydantic.PositiveInt, -1), (int, "1")], ids=str
)
def test_such_json_is_validated(app, hint, stored):
    with pytest.raises(BadArguments, match="Parameter 'value'"):
        read(app, hint, stored)


@pytest.mark.parametrize(
    ("hint", "stored", "step", "expected"),
    [
        (Document, {}, ["object", "tests.values.samples:Document", {}, []], Document()),
        (Document, {}, ["object", "tests.values.samples:Invoice", {}, []], Invoice()),
        (Any, "s", ["member", "tests.values.samples:Size", False], samples.Size.small),
    ],
    ids=["named", "subclass", "enum"],
)
def test_a_fix_selects_a_class_of_the_annotation_a_subclass_or_an_enum(app, hint, stored, step, expected):
    assert exactly(read(app, hint, stored, [step])) == exactly(expected)


@pytest.mark.parametrize("hint", [Any, object, Document], ids=["Any", "object", "Document"])
@pytest.mark.parametrize("name", [f"{__name__}:Command", "builtins:object", "builtins:print", "tripwire:Command"])
def test_a_fix_selects_no_other_class_and_imports_nothing(app, tmp_path, monkeypatch, hint, name):
    (tmp_path / "tripwire.py").write_text("class Command: ...")
    monkeypatch.syspath_prepend(tmp_path)

    for step in steps_that_name(name):
        with pytest.raises(BadArguments, match="Annotate it with"):
            read(app, hint, {}, [step])

    assert "tripwire" not in sys.modules
    assert BUILT == []


@pytest.mark.parametrize(
    "fix",
    [
        7,
        [["unknown"]],
        [["is", []]],
        [["is", ["a"]]],
        [["at", [9], []]],
        [["items", [["Decimal"], ["Decimal", 1]]]],
        [["defaultdict", "print"]],
        [["zone", "../nowhere", 0]],
        [["object", "tests.values.samples:Document", {"__class__": [0, []]}, []]],
    ],
    ids=str,
)
def test_an_invalid_fix_is_a_bad_argument(app, fix):
    with pytest.raises(BadArguments, match="Parameter 'value'"):
        read(app, list[int] | Document, [1], fix)
