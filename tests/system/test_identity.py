"""The identities of the machine and the user, and the number of CPUs."""

import os
import socket

from dibs.system import cpus, identity


def test_the_machine_has_its_name_and_one_boot():
    assert identity.host_name() == socket.gethostname()
    assert identity.boot_id() == identity.boot_id()


def test_the_user_owns_a_new_file(tmp_path):
    (tmp_path / "file").touch()

    assert (tmp_path / "file").stat().st_uid == identity.user_id()


def test_some_of_the_cpus_are_usable():
    assert 1 <= cpus.usable_cpus() <= os.cpu_count()
