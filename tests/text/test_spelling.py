"""Short task names, and suggestions for typos."""

import pytest

from dibs.text.spelling import describe_unknown, full_task_name

KNOWN = {"shop.images.resize", "shop.send", "blog.send", "export", "shop.export"}


@pytest.mark.parametrize(
    ("typed", "full"),
    [("resize", "shop.images.resize"), ("images.resize ", "shop.images.resize"), ("export ", "export")],
)
def test_a_short_name_that_one_task_has_is_completed(typed, full):
    assert full_task_name(typed, KNOWN) == full


@pytest.mark.parametrize("typed", ["export", "send", "size", "Resize", ""])
def test_no_other_name_is_guessed(typed):
    assert full_task_name(typed, KNOWN) == typed


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("RESIZE", " Did you mean 'shop.images.resize'?"),
        ("rezise", " Did you mean 'shop.images.resize'?"),
        ("send", " Did you mean 'blog.send' or 'shop.send'?"),
        ("qqq", ""),
    ],
)
def test_the_nearest_names_are_suggested(typed, hint):
    assert describe_unknown("task", typed, KNOWN) == f"No task {typed!r}.{hint}"
