"""Looks into the queues in which RabbitMQ keeps the checkpoints of running jobs."""

import re

from dibs.model.checkpoints import read_saved
from dibs.model.headers import CHECKPOINT


def queues(world):
    """Return the namespace's queues of checkpoints."""
    is_own = f'binary:match(element(4, Name), <<"{world.stored("dibs.checkpoint.")}">>) =/= nomatch'
    return int(world._node.eval(f"length([Name || Name <- rabbit_amqqueue:list_names(), {is_own}])."))


def find_queues(stage, rabbit_node):
    prefix = f"{stage.namespace}.dibs.checkpoint."
    own = f'[["{prefix}", Rest, " "] || {{_, _, _, <<"{prefix}", Rest/binary>>}} <- rabbit_amqqueue:list_names()]'
    return re.findall(r"[\w.]{20,}", rabbit_node.eval(f"binary_to_list(iolist_to_binary({own}))."))


def peek(stage, queue):
    with stage.world.channel() as channel:
        _, _, body = channel.basic_get(queue)
    return 0 if body is None else int(bytes(read_saved({CHECKPOINT: body.decode()}).values["last"]))
