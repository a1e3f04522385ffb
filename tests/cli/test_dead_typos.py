"""`dibs dead` suggests the nearest queue on a broker that cannot list its queues."""

from dibs.model.message import new_id


def test_a_mistyped_queue_gets_the_apps_nearest_queue_on_rabbitmq(shell, rabbit_node):
    source = f"from dibs import Dibs\napp = Dibs(namespace='t{new_id()[-12:]}')\napp.queue('mail')\n"
    (shell.directory / "shop.py").write_text(source)
    shell.env.update(DIBS_URL=rabbit_node.url, DIBS_APP="shop:app")

    for words in (["list", "mial"], ["replay", "-q", "mial", "--all"], ["show", "-q", "mial", "x"]):
        assert "Did you mean 'mail'?" in shell.refused("dead", *words)
