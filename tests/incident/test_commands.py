"""One night with commands alone. Each question takes at most three, and uses only what earlier ones have printed."""

import getpass
import re

from tests.cli.conftest import Shell
from tests.incident.visit import HUNG_LINE, REFUSED_MAILS, open_shop
from tests.support.waiting import until


def only(texts, *words):
    """Return the one text that has all of these words."""
    (text,) = [text for text in texts if all(word in text for word in words)]
    return text


def test_commands_answer_the_questions_of_a_night(shared_world, tmp_path, monkeypatch):
    with open_shop(shared_world, tmp_path / "shop") as shop:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", shop.env["TZ"])
            shell = Shell(tmp_path)

        def dibs(line):
            ran = shell.ok(*line.split(), **shop.env)
            print(f"$ dibs {line}\n{ran.out}{ran.err}")  # pytest shows it if the test fails
            return ran.out

        # 1. What is failing, and since when?
        groups = [part for part in dibs("errors").split("\n\n") if "dead letters now" in part]
        assert len(groups) == 3
        outage = only(groups, "503 Service Unavailable")
        assert "with release" not in outage
        assert "began 02:10:00 with release 1.5.0" in only(groups, "KeyError: 'vat_id'")
        assert "began 02:10:00 with release 1.5.0" in only(groups, "TypeError")

        # 2. Replay one group.
        with shop.replaying_mails():
            dibs(f"dead replay --error {outage.split()[0]} --per-second 20 --yes")

        # 3. Which task took the time? Over the whole night, it was another.
        assert re.findall(r"(?m)^shop\.\w+", dibs("tasks --from 02:00 --to 03:00"))[0] == "shop.reindex"

        # 4. Where does the hung job stand?
        hung = only(dibs("jobs --state running").splitlines(), "shop.sync_stock").split()[0]
        until(lambda: HUNG_LINE in shell.dibs("stack", hung, **shop.env).out)  # a stalled worker answers too late

        # 5. Pause the broken task.
        dibs("pause --task send_invoice")
        shop.check_paused_invoices()

        # 6. When will the flood be over? A busy machine can disturb the live worker's rate for a while.
        until(lambda: shop.is_good_forecast(only(dibs("queues").splitlines(), "exports")))

        # 7. Who did that?
        actions = dibs("audit").splitlines()
        assert only(actions, "replay", getpass.getuser(), f" {REFUSED_MAILS} ", "20 per second")
        assert only(actions, "pause-task", getpass.getuser(), "shop.send_invoice")
