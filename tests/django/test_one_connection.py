"""With the option `database`, a request that enqueues inside `atomic()` needs only Django's connection."""

from tests.support.proxy import Proxy


def test_a_request_opens_no_connection_of_dibs_even_after_its_commit(project, postgres_world):
    postgres_world.open().queues()
    with Proxy(postgres_world.node.port) as proxy:
        project.configure(f"""
            database.update(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={proxy.port})
            database.update(NAME="{postgres_world.database}", USER="app")
            backend["OPTIONS"] = {{"database": "default"}}
        """)

        project.shell("""
            from asgiref.sync import async_to_sync
            app.queue("mail.bulk")
            with transaction.atomic():
                double.using(queue="mail.bulk").enqueue(1)
                async_to_sync(double.aenqueue)(2)
                app.send("default", {"plain": True})
        """)

        assert proxy.accepted == 1
    assert {queue.name: queue.ready for queue in postgres_world.open().queues()} == {"default": 2, "mail.bulk": 1}
