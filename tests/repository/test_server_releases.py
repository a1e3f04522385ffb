"""Which installation of a server the tests find."""

import os

import pytest

from tests.support import postgres_releases, rabbit_releases


@pytest.fixture
def on_path(tmp_path, monkeypatch):
    """A folder at the start of PATH."""
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    monkeypatch.delenv("DIBS_TEST_POSTGRES", raising=False)
    monkeypatch.delenv("DIBS_TEST_RABBITMQ", raising=False)
    monkeypatch.setattr(postgres_releases, "USER", {})  # only its owner may enter tmp_path
    return tmp_path / "bin"


def write_program(path, output=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\necho '{output}'\n")
    path.chmod(0o755)


@pytest.mark.parametrize(("version", "is_used"), [("16.4 (Ubuntu 16.4-1)", True), ("19beta1", True), ("14.9", False)])
def test_a_postgresql_on_the_path_is_used_unless_it_is_too_old(on_path, version, is_used):
    write_program(on_path / "postgres")
    write_program(on_path / "initdb", f"initdb (PostgreSQL) {version}")

    assert (postgres_releases.find() == on_path) == is_used


@pytest.mark.parametrize(("version", "is_used"), [("3.12.1", True), ("3.9.27", False)])
def test_a_rabbitmq_behind_a_wrapper_on_the_path_is_used_unless_it_is_too_old(on_path, tmp_path, version, is_used):
    scripts = tmp_path / "rabbitmq/sbin"
    for path in (scripts / "wrapper", scripts / "rabbitmq-server", on_path / "erl_call"):
        write_program(path)
    (on_path / "rabbitmq-server").symlink_to(scripts / "wrapper")
    (tmp_path / f"rabbitmq/plugins/rabbit-{version}").mkdir(parents=True)

    assert (rabbit_releases.find().programs == scripts) == is_used


@pytest.mark.parametrize("releases", [postgres_releases, rabbit_releases])
@pytest.mark.parametrize("name", ["locked", "x" * 300], ids=["locked", "an error for root too"])
def test_a_folder_on_the_path_that_cannot_be_read_is_skipped(on_path, monkeypatch, releases, name):
    expected = releases.find()
    on_path.with_name("locked").mkdir(mode=0)
    monkeypatch.setenv("PATH", f"{on_path.with_name(name)}/tools/bin:{os.environ['PATH']}")

    try:
        assert releases.find() == expected
    finally:
        on_path.with_name("locked").rmdir()
