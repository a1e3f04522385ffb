"""Publish one raw message to `task_queue` with pika alone, and wait until the server has stored it."""

import argparse
import os

import pika

QUEUE = "task_queue"

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--quorum", action="store_true", help="declare the queue with x-queue-type=quorum")
parser.add_argument("words", nargs="+", help="the message's text")
options = parser.parse_args()
payload = " ".join(options.words).encode()

with pika.BlockingConnection(pika.URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))) as server:
    sender = server.channel()
    sender.confirm_delivery()
    sender.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"} if options.quorum else {})
    sender.basic_publish("", QUEUE, payload, pika.BasicProperties(delivery_mode=2), mandatory=True)
print(f"stored {len(payload)} bytes in {QUEUE}")
