"""The rule holds for seeded random annotations and values, in every place."""

import json
from contextlib import closing, contextmanager

import pytest

from dibs import BadArguments, Dibs
from tests.values.generator import Generator
from tests.values.places import PLACES, as_argument, as_unannotated_input, exactly, finish, giving

pytestmark = pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")


@contextmanager
def case(seed, hint, value):
    """Give a new app, and add the case to a failure."""
    with closing(Dibs("memory://")) as app:
        try:
            yield app
        except Exception as error:
            error.add_note(f"seed {seed}: {value!a} for {hint}")
            raise


def check_fitting(seed):
    has_classes = seed % 3 > 0
    hint, make = Generator(seed, has_classes=has_classes).draw(1 + seed % 4)
    value = make()
    sent = exactly(value)

    with case(seed, hint, value) as app:
        for send in PLACES if has_classes else (*PLACES, as_unannotated_input):
            for arrived in send(app, hint, value):
                assert exactly(arrived) == sent, f"{send.__name__} gave {arrived!a}"
        finish(app, job := giving(app, hint, value).enqueue())

        json.loads(job.info().result.decode(), parse_constant=pytest.fail)
        assert exactly(value) == sent, "the sender's value has changed"


def check_unrelated(seed):
    generator = Generator(seed)
    hint, value = generator.draw(seed % 3).hint, generator.draw(seed // 3 % 3).make()

    with case(seed, hint, value) as app:
        try:
            (converted,) = as_argument(app, hint, value)
        except BadArguments:  # from the enqueue; a job that cannot be read raises `JobFailed`
            return
        for send in PLACES:
            for arrived in send(app, hint, value):
                assert exactly(arrived) == exactly(converted), f"{send.__name__} gave {arrived!a}, not {converted!a}"


@pytest.mark.parametrize("start", [0, 30, 60])
def test_a_value_that_fits_arrives_unchanged_in_every_place(start):
    for seed in range(start, start + 30):
        check_fitting(seed)


@pytest.mark.parametrize("start", [0, 150])
def test_any_other_value_is_refused_or_arrives_alike_in_every_place(start):
    for seed in range(start, start + 150):
        check_unrelated(seed)


@pytest.mark.parametrize("start", range(1000, 3000, 100))
def test_the_rule_holds_for_thousands_of_values(start):
    for seed in range(start, start + 100):
        check_fitting(seed)
        check_unrelated(seed)
