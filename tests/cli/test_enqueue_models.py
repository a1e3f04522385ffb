"""`dibs enqueue` keeps the digits of a Decimal in a pydantic model, however the model is serialized."""

from decimal import Decimal

import pytest
from pydantic import BaseModel, Field, RootModel, field_serializer

from dibs import Dibs
from dibs.cli.enqueue import _read_json, _with_exact_decimals

DIGITS = "1.10000000000000000001"


class Renamed(BaseModel):
    price: Decimal = Field(serialization_alias="Price")


class Aliased(BaseModel):
    amount: Decimal = Field(validation_alias="price")


class Formatted(BaseModel):
    price: Decimal

    @field_serializer("price")
    def as_text(self, price):
        return str(price)


class WithOtherKeys(BaseModel):
    price: Decimal
    labels: dict[bool, str] = {True: "paid"}


def charge(order):
    return order


@pytest.mark.parametrize("model", [Renamed, Aliased, Formatted, WithOtherKeys, RootModel[dict[str, Decimal]]])
def test_a_models_decimal_keeps_its_digits(model, monkeypatch):
    monkeypatch.setattr(charge, "__annotations__", {"order": model})
    typed = _read_json(f'{{"price": {DIGITS}}}', "Argument 1")

    assert _with_exact_decimals(Dibs("memory://").task(charge), [typed], {}) == [[{"price": DIGITS}], {}]
