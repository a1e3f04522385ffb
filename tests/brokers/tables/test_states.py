"""The tour at the beginning of each schema agrees with the schema, and with the names in `states.py`."""

import re
from importlib import resources

import pytest

from dibs.brokers.tables import states


@pytest.fixture(params=["tables", "postgres"])
def schema(request):
    return (resources.files("dibs.brokers") / request.param / "schema.sql").read_text()


def test_the_drawing_has_the_numbers_of_the_states(schema):
    tour = schema[schema.index("A JOB'S LIFE") : schema.index("THE TABLES")]

    drawn = {name.upper(): int(number) for number, name in re.findall(r"(-?\d) ([a-z]+)", tour)}

    named = {name: number for name, number in vars(states).items() if isinstance(number, int)}
    assert drawn | {"CANCELLED": int(re.search(r"cancelled +State (\d)", tour)[1])} == named


def test_the_tour_lists_the_tables_in_their_order(schema):
    listed = ", ".join(re.findall(r"(?m)^-- +\d+\. [^:\n]+: (.*)", schema)).split(", ")

    assert listed == re.findall(r"(?m)^CREATE (?:UNLOGGED )?(?:TABLE|VIEW) dibs_(\w+)", schema)
