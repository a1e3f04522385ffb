"""Frames: however the bytes are split on their way, the same frames come out."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dibs.brokers.batches import Columns
from dibs.brokers.contract import Queue
from dibs.ledger.job_info import Note, Progress
from dibs.model.message import Message
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn, Run
from dibs.worker.frames import (
    CancelRuns,
    Finished,
    Frame,
    FrameReader,
    Keep,
    Lost,
    Overdue,
    ProgressFrame,
    Ready,
    RecycleRequest,
    Reports,
    Returned,
    Setup,
    StartFailed,
    Starts,
    Stop,
    TimerStarted,
    pack,
)

texts = st.text(max_size=20)
bodies = st.binary(max_size=300)
headers = st.dictionaries(texts, st.integers(-(2**63), 2**63) | texts | bodies | st.none(), max_size=3)
messages = st.builds(
    Message,
    body=bodies,
    queue=texts,
    id=texts,
    task=st.none() | texts,
    headers=headers,
    priority=st.integers(0, 9),
    attempt=st.integers(1, 99),
    due=st.none() | st.integers(0, 2**53),
    error=st.none() | texts,
)
runs = st.none() | st.builds(Run, st.integers(0, 2**53), st.integers(0, 2**53), st.lists(texts, max_size=3))
outcomes = (
    st.builds(Done, st.none() | bodies, st.none() | texts, runs)
    | st.builds(RetryIn, st.floats(0, 1e6), messages, runs)
    | st.builds(Dead, st.sampled_from(["failed", "crashed"]), texts, st.none() | st.integers(0, 3), runs)
    | st.builds(Cancelled, runs)
    | st.builds(Released)
)
notes = st.builds(
    Note,
    st.none() | st.builds(Progress, st.floats(0, 1e6) | st.integers(0, 2**53), st.none() | st.floats(0, 1e6), texts),
    st.none() | st.lists(texts, max_size=3),
)
numbers, times = st.integers(0, 2**40), st.integers(0, 2**53)


@st.composite
def columns(draw: st.DrawFn) -> Columns:
    count = draw(st.integers(1, 3))

    def column(values: st.SearchStrategy[object]) -> st.SearchStrategy[list[object]]:
        return st.lists(values, min_size=count, max_size=count)

    required = [draw(column(values)) for values in (texts, texts, times, bodies)]
    optional = [draw(st.none() | column(values)) for values in (st.none() | times, st.none() | times, headers)]
    return Columns(draw(messages), *required, *optional)


reports = (
    st.builds(Finished, numbers, outcomes)
    | st.builds(Returned, numbers, times, times, bodies, st.none() | st.lists(texts, max_size=3))
    | st.builds(TimerStarted, numbers, st.floats(0, 1e6), st.none() | st.floats(0, 1e6), st.just("failed"))
)
frames = (
    st.builds(Setup, texts, st.none() | texts, st.integers(1, 9))
    | st.builds(Starts, numbers, st.integers(0, 255), st.lists(messages, max_size=2), st.none(), st.booleans())
    | st.builds(Starts, numbers, st.integers(0, 255), st.just([]), columns(), st.booleans())
    | st.builds(Keep)
    | st.builds(Stop)
    | st.builds(
        Ready,
        texts,
        texts,
        st.booleans(),
        st.lists(st.builds(Queue, name=texts, type=st.sampled_from(["quorum", "classic"])), max_size=3),
        st.lists(texts, max_size=3),
    )
    | st.builds(StartFailed, texts)
    | reports
    | st.builds(Reports, numbers, st.lists(reports, max_size=3))
    | st.builds(Overdue, st.integers(0, 2**40))
    | st.builds(RecycleRequest)
    | st.builds(Lost, st.lists(st.integers(0, 2**40), max_size=3))
    | st.builds(CancelRuns, st.lists(st.integers(0, 2**40), max_size=3))
    | st.builds(ProgressFrame, st.integers(0, 2**40), notes)
)


@given(st.lists(frames, max_size=6), st.data())
def test_any_split_of_the_bytes_gives_the_same_frames(sent: list[Frame], data: st.DataObject) -> None:
    packed = pack(sent)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(packed)), max_size=8)))
    inbox = FrameReader()

    got: list[Frame] = []
    for start, end in zip([0, *cuts], [*cuts, len(packed)], strict=True):
        got += inbox.feed(packed[start:end])

    assert got == sent


@given(st.lists(frames, min_size=1, max_size=3))
def test_byte_by_byte_a_frame_comes_out_with_its_last_byte(sent: list[Frame]) -> None:
    inbox = FrameReader()
    packed = pack(sent)

    counts = [len(inbox.feed(packed[place : place + 1])) for place in range(len(packed))]

    ends = [len(pack(sent[: number + 1])) - 1 for number in range(len(sent))]
    assert [place for place, count in enumerate(counts) if count] == ends


def test_a_body_of_many_megabytes_arrives_in_pieces() -> None:
    sent = Starts(1, 0, [Message(body=bytes(8 * 1024 * 1024), queue="q", id="1")])
    packed = pack([sent])
    inbox = FrameReader()

    got = [frame for start in range(0, len(packed), 65536) for frame in inbox.feed(packed[start : start + 65536])]

    assert got == [sent]


def test_bytes_that_are_no_frames_are_an_error() -> None:
    with pytest.raises(msgspec.DecodeError):
        FrameReader().feed(b"\0\0\0\x05hello")
