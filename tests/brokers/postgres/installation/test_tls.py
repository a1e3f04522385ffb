"""`ssl=true` checks the server's certificate and name."""

import contextlib
import shutil
import ssl

import pytest

from dibs import AccessRefused
from dibs.brokers import connect
from tests.support.certificates import make_certificate
from tests.support.postgres_node import PostgresNode

pytestmark = pytest.mark.postgres


@pytest.fixture(scope="module")
def server():
    """A server whose self-signed certificate is for the name localhost."""
    with PostgresNode() as node:
        data = node.directory / "data"
        make_certificate(data, "server")
        shutil.chown(data / "server.key", data.stat().st_uid)
        with node.configured(ssl="on"):
            yield node


@pytest.fixture
def certificate(server, tmp_path, monkeypatch):
    """The server's certificate, which nothing trusts yet."""
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR", "PGSSLROOTCERT"):
        monkeypatch.delenv(name, raising=False)
    return server.directory / "data" / "server.crt"


def log_in(server, query="", host="localhost"):
    url = f"postgresql://postgres@{host}:{server.port}/postgres?hostaddr=127.0.0.1&ssl=true{query}"
    with contextlib.closing(connect(url)) as broker:
        broker.queues()


def test_an_unknown_certificate_is_refused_and_both_fixes_work(server, certificate):
    with pytest.raises(AccessRefused, match=r"verify failed.*sslrootcert=FILE.*sslmode=require"):
        log_in(server)

    log_in(server, f"&sslrootcert={certificate}")
    log_in(server, "&sslmode=require")


def test_a_certificate_for_another_name_is_refused(server, certificate):
    with pytest.raises(AccessRefused, match=r"does not match.*Use a host name"):
        log_in(server, f"&sslrootcert={certificate}", host="other.invalid")


@pytest.mark.parametrize("place", ["SSL_CERT_FILE", "cert.pem", "certs/ca-certificates.crt"])
def test_the_systems_certificates_are_trusted(server, certificate, tmp_path, monkeypatch, place):
    (tmp_path / "certs").mkdir()
    shutil.copy(certificate, tmp_path / place)
    built_in = "SSL_CERT_FILE", f"{tmp_path}/cert.pem", "SSL_CERT_DIR", f"{tmp_path}/certs"
    monkeypatch.setattr(ssl._ssl, "get_default_verify_paths", lambda: built_in)
    if place.isupper():
        monkeypatch.setenv(place, str(certificate))

    log_in(server)


@pytest.mark.parametrize("place", ["PGSSLROOTCERT", ".postgresql/root.crt"])
def test_the_users_root_certificates_replace_the_systems(server, certificate, tmp_path, monkeypatch, place):
    (tmp_path / ".postgresql").mkdir()
    shutil.copy(make_certificate(tmp_path, "other"), tmp_path / place)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    if place.isupper():
        monkeypatch.setenv(place, str(tmp_path / place))

    with pytest.raises(AccessRefused, match="verify failed"):
        log_in(server)

    shutil.copy(certificate, tmp_path / place)
    log_in(server)
