"""A permission that is withdrawn for a while costs no record, and needs no restart."""

from contextlib import closing

from dibs.brokers import connect
from dibs.outcome import Done
from tests.conformance.asking import snapshot
from tests.support.rabbitmq.ledgers import named
from tests.support.waiting import job, receive, until


def test_records_are_stored_when_the_permission_is_back(rabbit_node, caplog):
    caplog.set_level("INFO", "dibs")

    def allow(write):
        rabbit_node.ctl("set_permissions", "for-a-while", ".*", write, ".*")

    with (
        rabbit_node.user("for-a-while", configure=".*", write=".*", read=".*") as url,
        closing(connect(url, namespace="withdrawn")) as broker,
        closing(connect(rabbit_node.url, namespace="withdrawn")) as reader,
    ):
        broker.send([sent := job("a")])
        until(lambda: reader.ledger.job(sent.id))
        allow("^(?!.*dibs.(ledger|roll)).*")
        producer = broker._producer()
        producer.link.post(producer.ledger_writer._close_channel)  # the server remembers a channel's permissions
        consumer = broker.consume(["a"], limit=1)
        consumer.show(snapshot("host:1"))
        consumer.settle([(delivery, Done(b"1")) for delivery in receive(consumer, 1)])
        until(lambda: "are not recorded" in caplog.text and "cannot report its status" in caplog.text)

        allow(".*")

        until(lambda: reader.ledger.job(sent.id).status == "done")
        until(lambda: named(reader) == ["host:1"])
        assert reader.ledger.job(sent.id).result == b"1"
