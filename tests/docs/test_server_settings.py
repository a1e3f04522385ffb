"""The tests' servers have no undocumented setting. One could hide a fault that users meet."""

import re
from contextlib import closing

import pytest

from tests.docs.reader import DOCS, ROOT
from tests.support import rabbit_cluster, rabbit_node
from tests.support.pgbouncer import PgBouncer
from tests.support.postgres_node import PostgresNode

#: Ports, folders, logs and logins.
PLUMBING = re.compile(r"listen.*|port|management\.tcp\..*|unix_socket_dir.*|log[._].*|auth_.*|admin_users")


def names_in(configuration):
    return set(re.findall(r"^([\w.]+) *=", configuration, re.MULTILINE))


def of_rabbitmq(folder):
    with rabbit_node.Node(folder, has_management=True) as node:
        node._write_files()
        flags = node._environment()["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"]
    others = rabbit_node._WITHOUT_PROC + rabbit_cluster._CONFIG + rabbit_cluster._HASTE
    names = names_in((folder / "rabbitmq.conf").read_text() + others)
    advanced = re.findall(r"\{(\w+), [^\[]", (folder / "advanced.config").read_text())
    return {re.sub(r"\..*", ".*", name) if name.startswith("cluster_formation.") else name for name in names}.union(
        advanced, re.findall(r"\+\w+", flags)
    )


def of_postgresql(_):
    with closing(PostgresNode()) as node:
        return set(node._settings)


def of_pgbouncer(_):
    with closing(PgBouncer(1)) as bouncer:
        return names_in((bouncer.directory / "pgbouncer.ini").read_text())


@pytest.mark.postgres
@pytest.mark.rabbitmq
@pytest.mark.parametrize("read", [of_rabbitmq, of_postgresql, of_pgbouncer])
def test_each_setting_is_documented(read, tmp_path):
    section = (ROOT / "tests/README.md").read_text().partition("### Settings that only serve the tests")[2]
    guides = "".join((DOCS / "production" / page).read_text() for page in ("postgresql.md", "rabbitmq.md"))
    text = guides + section.partition("\n#")[0]
    named = set(re.findall(r"[`{]([\w.+*]+)", text))

    settings = {name for name in read(tmp_path) if not PLUMBING.fullmatch(name)}

    assert settings
    assert settings - named == set()


@pytest.mark.rabbitmq
def test_the_guide_to_rabbitmq_has_the_advanced_configuration_of_the_tests(tmp_path):
    with rabbit_node.Node(tmp_path) as node:
        node._write_files()

    assert (tmp_path / "advanced.config").read_text() in (DOCS / "production/rabbitmq.md").read_text()
