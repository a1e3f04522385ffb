"""A consumer that cannot take one message gets a warning."""

import functools

import pytest

from dibs import Dibs


def callback(ch, method, properties, body): ...


class Client:
    def on_message(self, ch, method, properties, body): ...
    def take(self, message): ...


@functools.wraps(callback)
def adapted(message):
    callback(None, None, None, message.body)


@pytest.mark.parametrize("function", [callback, Client().on_message])
def test_a_callback_of_pika_is_told_its_parameter(function):
    with pytest.warns(
        UserWarning, match=r"\(ch, method, properties, body\).* `def \w+\((self, )?message\)`"
    ) as caught:
        Dibs("memory://").consumer("mail")(function)

    assert caught[0].filename == __file__


@pytest.mark.parametrize(
    "function",
    [adapted, Client().take, functools.partial(callback, 1, 2, 3), lambda a, b=1, c=2, d=3: None, lambda *a: None],
)
def test_a_consumer_that_works_gets_no_warning(function):
    Dibs("memory://").consumer("mail")(function)
