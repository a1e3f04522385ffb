"""`dibs move` at the command line. What it does to jobs is tested in `tests/crash/test_moving.py`."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest

from dibs import Dibs
from dibs.brokers.move_contract import MoveItem
from dibs.cli.move import _Bar, _tell_doubt
from dibs.model.message import Message
from dibs.tools.move.mover import Mover
from dibs.tools.move.tally import MoveCounts
from tests.cli.conftest import Shell
from tests.conformance.gated import Shop
from tests.conformance.saving import resumable, save, snooze
from tests.support.waiting import receive, until

if TYPE_CHECKING:
    from dibs.tools.harness.screen import Screen

_HERE, _THERE = "sqlite:///queue.db", "sqlite:///other.db"


def test_a_dry_run_shows_what_there_is_and_moves_nothing(shell: Shell) -> None:
    shell.make_dead("one", "two")

    shown = shell.ok("move", _HERE, _THERE, "--dry-run", "--json").json()

    assert shown == [{"queue": "fragile", "ready": 0, "delayed": 0, "dead": 2, "running": 0, "in_flows": 0}]
    assert shell.counts("fragile") == (0, 0, 2)


def test_what_was_moved_is_counted(shell: Shell) -> None:
    shell.make_dead("one", "two")

    moved = shell.ok("move", _HERE, _THERE, "--yes")

    lines = [line.split() for line in moved.out.splitlines()]
    assert lines == [["queue", "state", "moved", "left"], ["fragile", "dead", "2", "0"]]
    assert moved.err == ""
    assert len(shell.ok("dead", "list", "fragile", "--json", DIBS_URL=_THERE).json()) == 2


def test_it_says_that_unfinished_flows_stay(shell: Shell, tmp_path: Path) -> None:
    with closing(Dibs(f"sqlite:///{tmp_path}/flows.db")) as app:
        step = app.task(name="step")(lambda value: value)
        step.enqueue(step.prepare(1).output)

    moved = shell.ok("move", app.url, _THERE, "--yes")

    *table, remark = moved.out.splitlines()
    assert [line.split() for line in table[1:]] == [["default", "ready", "0", "1"], ["default", "delayed", "0", "1"]]
    assert remark.startswith("Unfinished flows stay in ")


def test_how_far_it_is_can_be_shown_before_anything_has_moved() -> None:
    shown: list[str] = []
    bar = _Bar(cast("Screen", SimpleNamespace(has_drawing=False, transient=shown.append)))
    bar._shown -= 1.0

    bar.show(MoveCounts())

    assert "0 of 0" in shown[0]


def test_a_strangers_id_does_not_steer_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    message = Message(body=b"", queue="a", id="\x1b[2Jone")

    _tell_doubt([MoveItem(message=message, hold=None)])

    assert capsys.readouterr().err == "possibly twice: \\x1b[2Jone in queue a\n"


def test_nothing_is_moved_without_a_yes(shell: Shell) -> None:
    shell.make_dead("one")

    assert shell.dibs("move", _HERE, _THERE).code == 3
    declined = shell.at_terminal("move", _HERE, _THERE, answer="n\n")

    assert declined.code == 3
    assert "Move fragile from" in declined.err
    assert shell.counts("fragile") == (0, 0, 1)


def test_the_question_does_not_stand_in_what_a_program_reads(shell: Shell) -> None:
    shell.make_dead("one")

    moved = shell.at_terminal("move", _HERE, _THERE, "--json", answer="y\n")

    assert moved.json()["total"] == 1


def test_who_left_jobs_behind_does_not_say_that_all_is_done(shell: Shell) -> None:
    shell.ok("enqueue", "tasks:app.add", "1", "--id", "mine", DIBS_URL=_HERE)
    shell.ok("enqueue", "tasks:app.add", "2", "--id", "mine", DIBS_URL=_THERE)

    moved = shell.dibs("move", _HERE, _THERE, "--yes")

    assert moved.code == 1
    assert "left in default: mine" in moved.out + moved.err


def test_a_move_that_can_not_be_is_told_in_one_line(shell: Shell) -> None:
    shell.make_dead("one")

    assert "nothing to move" in shell.refused("move", _HERE, "sqlite:///./queue.db", "--yes")
    assert "'nothing'" in shell.refused("move", _HERE, _THERE, "-q", "nothing", "--yes")
    assert "There is no database" in shell.refused("move", "sqlite:///typo.db", _THERE, "--yes", code=1)
    assert "only inside one process" in shell.refused("move", _HERE, "memory://", "--yes")


@pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)
@pytest.mark.parametrize("has_flow", [False, True])
def test_a_paused_key_in_the_log_of_flows_is_not_taken_for_a_flow(world, tmp_path, has_flow):
    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        with closing(Shop(app)) as shop:
            shop.start(job := shop.limited.enqueue(1))
            shop.fail(job, 3600, pauses_limit=True)
            shop.until(lambda: shop.info("api").paused_keys)
        if has_flow:
            shop.plain.enqueue(shop.plain.prepare(1).output)
        until(lambda: not app.broker.flows.summary().has_reader)

        with closing(Dibs(f"sqlite:///{tmp_path}/new.db")) as target:
            mover = Mover(app.broker, target.broker, types={}, on_doubt=print, on_progress=print)
            assert app.broker.flows.summary().unread
            assert mover.has_flows() == has_flow


def test_checkpoints_and_snoozes_move_with_their_job(shell):
    with closing(shell.open()) as app:
        app.broker.send([resumable(id="j")])
        with closing(app.broker.consume(["a"], limit=1)) as consumer:
            snooze(consumer, receive(consumer, 1)[0])
            save(consumer, receive(consumer, 1)[0], last=5)

    shell.ok("move", _HERE, _THERE, "--yes")

    moved = shell.ok("job", "j", "--json", DIBS_URL=_THERE).json()
    assert (moved["checkpoints"], moved["snoozes"]) == ({"last": 5}, 1)
