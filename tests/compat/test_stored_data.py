"""This version opens what each released version has stored. The gate runs this file for all of them."""

import pytest

from tests.compat.releases import BROKERS
from tests.compat.versions import read_and_finish


@pytest.mark.parametrize(
    ("release", "shared_world"),
    [(release, broker) for release, brokers in BROKERS.items() for broker in brokers],
    indirect=["shared_world"],
)
def test_this_version_reads_and_finishes_what_a_release_stored(versions, tmp_path):
    read_and_finish(versions, tmp_path, "old", "new")
