"""The guide to operating and its reference, followed from top to bottom in the shop that they describe."""

import re

import pytest

from tests.docs.reader import DOCS, Reader, blocks, missing
from tests.incident.visit import open_shop

#: The shop has no waiting retries, no paused key and other users. Its backlog varies.
NOT_IN_THE_SHOP = ("dibs retry", "dibs limits", "dibs audit", "dibs queues", "dibs jobs")


@pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)
def test_the_commands_print_what_the_guide_shows(shared_world, tmp_path):
    with open_shop(shared_world, tmp_path / "shop") as shop:
        reader = Reader(tmp_path / "shop")
        reader.environment |= shop.env | {"DIBS_APP": "shop:app"}
        groups = {group.exception: group.id for group in shop.app.control.errors().groups}
        (hung,) = shop.app.jobs(task="shop.sync_stock").jobs
        letter, *_ = shop.app.control.dead(error=groups["KeyError"])
        guide = "".join((DOCS / page).read_text() for page in ("production/operating.md", "reference/operations.md"))
        guide = re.sub(r"CET|\S+( s)? ago|for 41m 9s", "…", guide)
        for words, own in {"--error": groups["ProviderError"], "stack": hung.id, "show": letter.id}.items():
            guide = re.sub(rf"{words} \d\S+", f"{words} {own}", guide)
        guide = re.sub(r"(\ndibs: Jobs by task.*)?\n.*\[y/N\] y", " --yes", guide)
        commands = [each for block in blocks(guide) if block.language == "console" for each in block.commands]

        wrong = [
            line
            for command, shown in commands
            if not command.startswith(NOT_IN_THE_SHOP)
            for line in missing(shown, reader.run("bash", "-c", command))
        ]

    assert len(commands) > 15
    assert wrong == []
