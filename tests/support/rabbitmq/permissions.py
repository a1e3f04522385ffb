"""A RabbitMQ user with exactly the permissions that the manual lists."""

import re

from tests.support.workers import ROOT


def documented_user(node, world, *rows):
    text = (ROOT / "docs/reference/rabbitmq.md").read_text()
    cells = [re.findall(r"`(.*?)`", re.search(rf"(?m)^\| {row} \|.*", text)[0]) for row in rows]
    configure, write, read = (
        "|".join(column).replace("\\|", "|").replace("QUEUES", "default").replace("^", f"^{world.namespace}\\.")
        for column in zip(*cells, strict=True)
    )
    return node.user(f"{world.namespace}{rows[0]}{len(rows)}", configure=configure, write=write, read=read)
