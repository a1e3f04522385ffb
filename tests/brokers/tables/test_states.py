"""The names in `states.py` agree with the numbers in the released `.sql` files."""

import re
from importlib import resources

from dibs.brokers.tables import states

BROKERS = resources.files("dibs.brokers")


def test_the_states_have_the_numbers_that_the_schema_lists():
    listed = re.search(r"state +INTEGER NOT NULL, +-- (.*)", (BROKERS / "tables/schema.sql").read_text())[1]

    numbers = {name.upper(): int(number) for number, name in map(str.split, listed.split(","))}

    assert len(numbers) == 6
    assert numbers == {name: getattr(states, name) for name in numbers}


def test_the_functions_of_postgresql_use_the_same_marks():
    texts = [file.read_text() for file in (BROKERS / "postgres/schema").iterdir()]

    numbers = {int(number) for text in texts for number in re.findall(r"\b\d{14}\b", text)}

    assert numbers == {states.PARKED - 1, states.PARKED, states.STALLED, states.PENDING}
