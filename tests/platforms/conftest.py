import pytest

from tests.platforms.project import SERVERS, Project


@pytest.fixture
def project(tmp_path):
    with Project(tmp_path / "my shöp 店") as made:
        yield made


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(f"Brokers: {', '.join(['sqlite', *SERVERS])}")
