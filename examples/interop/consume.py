"""Take raw messages from `task_queue` with pika alone, one at a time. Each dot takes a second."""

import argparse
import contextlib
import os

import pika

QUEUE = "task_queue"

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--quorum", action="store_true", help="declare the queue with x-queue-type=quorum")
options = parser.parse_args()
address = pika.URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))

with contextlib.suppress(KeyboardInterrupt), pika.BlockingConnection(address) as server:
    receiver = server.channel()
    receiver.basic_qos(prefetch_count=1)
    receiver.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"} if options.quorum else {})
    print("consuming", QUEUE, flush=True)
    for delivery, _, payload in receiver.consume(QUEUE):
        text = payload.decode(errors="replace")
        print("started", text, flush=True)
        server.sleep(text.count("."))  # unlike time.sleep, this keeps sending heartbeats
        receiver.basic_ack(delivery.delivery_tag)
        print("finished", text, flush=True)
