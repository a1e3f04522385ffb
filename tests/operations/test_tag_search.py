"""Tag searches as people type them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dibs import BadOption, Prefix
from dibs.operations.tag_search import format_tags, parse_search


@pytest.mark.parametrize(
    ("line", "tags"),
    [
        ("", {}),
        (" order_id=47*  tenant=a\r\n", {"order_id": Prefix("47"), "tenant": "a"}),
        ("'order_id=47*' \"name=Ann Lee\"", {"order_id": Prefix("47"), "name": "Ann Lee"}),
        (r"a=x\* b=x\\* c=x**", {"a": "x*", "b": "x\\*", "c": Prefix("x*")}),
        ("name=Ann O'Brien rate=5%_", {"name": "Ann O'Brien", "rate": "5%_"}),
        ("a='x y=z' b=\"x y=z\"", {"a": "x y=z", "b": "x y=z"}),
        (r'path="C:\my files" half="\ud800"', {"path": r"C:\my files", "half": r"\ud800"}),
        ("url=https://example.org/?a=b", {"url": "https://example.org/?a=b"}),
    ],
)
def test_a_line_is_read_as_it_is_meant(line, tags):
    assert parse_search(line) == tags


@given(st.dictionaries(st.sampled_from(["a", "b.c", "ü"]), st.text() | st.text("a= '\"\\*\n")))
def test_formatted_tags_are_printable_and_read_back(tags):
    line = format_tags(tags)

    assert line.isprintable()
    assert parse_search(line) == tags


@pytest.mark.parametrize(
    "line", ["4711", "=1", "a=1 a=2", "amqp://me:s3cret@host/?a=1", pytest.param("a=" * 5000, id="long")]
)
def test_an_invalid_search_is_refused_without_showing_a_password(line):
    with pytest.raises(BadOption) as caught:
        parse_search(line)

    assert "s3cret" not in str(caught.value)
