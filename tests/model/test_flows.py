"""The messages of flows: their header, their placeholders and their limits."""

import json
import os

import pytest
from msgspec.structs import replace

from dibs import Message, MessageTooLarge
from dibs.model import flows
from dibs.model.flows import Input, InputEnd, Membership, Stencil
from dibs.model.headers import MAX_TAGS, TAGS
from dibs.model.keys import Keys, read_keys, with_keys

PLAIN = Message(body=b'{"args":[],"kwargs":{}}', queue="default", id="job", task="work")


def waiting(build, **options):
    """Return a message whose arguments `build(output, ended)` makes from placeholders."""
    stencil = Stencil()
    args = build(
        lambda job: stencil.placeholder(job, must_succeed=True, is_private=False),
        lambda job, private=False: stencil.placeholder(job, must_succeed=False, is_private=private),
    )
    return replace(PLAIN, body=stencil.write(json.dumps({"args": args}).encode(), **options))


def released(message, *ends):
    return json.loads(flows.release(message, ends, 1000).body)


@pytest.mark.parametrize("flow", ["a", "7/a/b", "ü" * 100])
def test_a_membership_is_read_back(flow):
    member = flows.with_membership(PLAIN, flow, 3)

    assert (flows.membership_of(member.headers), member.tags) == (Membership(flow, 3), {"dibs-flow": flow})


@pytest.mark.parametrize("header", [None, 7, "", "a", "1/", "-1/a", "1/\0", "9" * 30 + "/a", ["1/a"], "1/\ud800"])
def test_an_invalid_header_counts_as_none(header):
    assert flows.membership_of({flows.FLOW: header}) is None


def test_the_tag_of_a_flow_displaces_no_other_tag():
    tags = {f"a{number}": "x" for number in range(MAX_TAGS)}

    member = flows.with_membership(replace(PLAIN, headers={TAGS: tags}), "flow", 1)

    assert member.tags == tags | {"dibs-flow": "flow"}


def test_a_unique_key_is_marked_whether_it_comes_before_or_after_the_membership():
    keys = Keys(unique="ab")

    early = flows.with_membership(with_keys(PLAIN, keys), "flow", 1)
    late = with_keys(flows.with_membership(PLAIN, "flow", 1), keys)

    assert read_keys(early.headers) == read_keys(late.headers) == Keys(unique="ab", is_member=True)


def test_each_input_is_listed_once_with_all_that_is_needed_of_it():
    message = waiting(lambda output, ended: [ended("a"), ended("b"), output("a")])

    assert flows.inputs_of(message) == [Input("a", True, True), Input("b", False, True)]


@pytest.mark.parametrize("body", [b"", b'"inputs"', b'{"inputs": 7}', b'{"args":["inputs"]}', b'\xff"inputs"'])
def test_a_body_without_valid_inputs_is_left_to_its_worker(body):
    message = replace(PLAIN, body=body)

    assert (flows.inputs_of(message), flows.release(message, [], 0), flows.result_of(message)) == ([], message, None)


def test_a_result_that_looks_like_a_placeholder_is_not_filled_in():
    message = waiting(lambda output, _: [output("a"), output("b")])
    text = json.loads(message.body)["args"][1]

    body = released(message, InputEnd("a", "done", json.dumps(text).encode()), InputEnd("b", "done", b"2"))

    assert body == {"args": [text, 2], "kwargs": {}}


def test_a_delay_counts_from_the_release_and_a_time_stays():
    assert flows.release(waiting(lambda *_: [], delay=500), [], 1000).due == 1500
    assert flows.release(replace(waiting(lambda *_: []), due=7), [], 1000).due == 7


def test_nothing_of_a_private_input_is_passed_on():
    message = waiting(lambda _, ended: [ended("a", private=True), ended("b", private=True)])

    body = released(message, InputEnd("a", "done", b'"secret"'), InputEnd("b", "dead", None, "failed: secret"))

    assert "secret" not in str(body)
    assert [each["status"] for each in body["args"]] == ["done", "dead"]


@pytest.mark.parametrize(
    ("ends", "text"), [([], "not known"), ([InputEnd("a", "done", None, "Too big.")], "Too big")]
)
def test_a_missing_result_is_explained(ends, text):
    message = flows.release(waiting(lambda output, _: [output("a")]), ends, 0)

    assert text in flows.problem_of(message)
    assert flows.inputs_of(message) == []


def test_arguments_over_the_limit_are_refused_before_they_are_built():
    message = waiting(lambda output, _: [output("a")] * 100_000)

    assert "over 16252928 bytes" in released(message, InputEnd("a", "done", b"1" * 2**20))["problem"]


def test_the_size_of_a_flow_counts_after_compression():
    flows.check_size([replace(PLAIN, body=b"a" * 100_000)], 10_000)

    with pytest.raises(MessageTooLarge, match="after compression"):
        flows.check_size([replace(PLAIN, body=os.urandom(100_000))], 10_000)


def test_the_largest_batch_has_room_for_its_callback():
    flows.check_count(flows.MOST_JOBS + 1)

    with pytest.raises(MessageTooLarge, match="100,000"):
        flows.check_count(flows.MOST_JOBS + 2)
