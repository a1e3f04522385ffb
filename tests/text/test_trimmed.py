"""Values lose what an editor, a shell or a web page put around them."""

import pytest

from dibs.text.escaping import trimmed


@pytest.mark.parametrize(
    "stray", [" ", "\t", "\r\n", "\xa0", "\ufeff", "\u200b", "\u202a", "\ufeff \u2060\n"], ids=ascii
)
def test_invisible_characters_around_a_value_are_removed(stray):
    assert trimmed(f"{stray}mail{stray}") == "mail"
    assert trimmed(stray) == ""


@pytest.mark.parametrize("value", ["", "two words", "cafe\u0301", "a\u200db", "caf\udce9"], ids=ascii)
def test_the_value_itself_is_kept(value):
    assert trimmed(value) == value
