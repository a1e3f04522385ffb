"""The search by tag in `dibs top`."""

from contextlib import closing

from dibs import Dibs, Prefix
from dibs.tools.top.cells import unstyled
from dibs.tools.top.drawing import draw_once
from dibs.tools.top.live import peek
from dibs.tools.top.terminal import key_names
from tests.support.searching import bury
from tests.tools.top.views import after


def test_keys_are_text_in_the_prompt():
    state, operations = after(*key_names("/q=pyx\x7f\x1b[A\n"))

    assert (state.tags, state.prompt, state.is_quitting, operations) == ({"q": "py"}, None, False, [])


def test_an_invalid_search_stays_in_the_prompt_with_its_error():
    state, _ = after(*key_names("/4711\r"))

    assert (state.tags, state.prompt) == ({}, "4711")
    assert "NAME=VALUE" in state.said


def test_a_snapshot_lists_the_matching_jobs_as_text(world):
    with closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as app:
        bury(app.broker)
        lines = [unstyled(line) for line in draw_once(peek(app, {"order": Prefix("")}, sleep=lambda _: None), 120)]

    assert lines[-6] == "JOBS 5     with order=*"
    assert all(line.isprintable() and "s3cret" not in line for line in lines)


def test_a_found_job_is_replayed_and_cancelled_at_a_terminal(shell, tmux):
    with closing(shell.open()) as app:
        bury(app.broker)
    tmux.type("dibs top 'order=47*'")
    tmux.wait("JOBS 2 ")

    tmux.type("/order=4711")
    assert "order=4712" not in tmux.wait("JOBS 1 (.*\n)+.*order=4711  boom\n(?!.*order=)")
    for key, question, status in (("r", "Replay", "ready"), ("c", "Cancel", "cancelled")):
        tmux.press(key)
        tmux.wait(f"{question} shop.send a")
        tmux.press("y")
        tmux.wait(f"{status} +shop.send")
    tmux.press("Escape")

    tmux.wait("FAILURES 5")
