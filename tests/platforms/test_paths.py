"""The ways to write this system's paths in a URL."""

import os
from contextlib import closing
from urllib.parse import quote

import pytest

from dibs import BadURL, Dibs
from dibs.brokers.url import read, relative_to
from dibs.model.url import of_file

SPELLINGS = {
    "native": lambda path: f"sqlite:///{path}",
    "slashes": lambda path: f"sqlite:///{path.as_posix()}",
    "four slashes": lambda path: f"sqlite:////{path.as_posix().lstrip('/')}",
    "encoded": lambda path: f"sqlite:///{quote(str(path))}",
    "suggested": lambda path: of_file(str(path)),
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_an_absolute_path_names_its_file_also_in_a_django_project(spelling, project):
    path = project.folder / "100% 'a' @b #c.db"
    url = SPELLINGS[spelling](path)

    with closing(Dibs(url)) as app:
        app.queue("mail")
        app.send("mail", "hello")

    assert path.stat().st_size > 0
    assert read(relative_to(url, os.fsencode(project.folder / "other"))).path == str(path)


def test_a_relative_path_is_put_into_the_folder_of_a_django_project(project):
    url = relative_to(f"sqlite:///data{os.sep}dibs.db", os.fsencode(project.folder))

    assert read(url).path == str(project.folder / "data" / "dibs.db")


@pytest.mark.parametrize("url", ["sqlite://C:/shop/dibs.db", r"sqlite://C:\shop\dibs.db"])
def test_two_slashes_before_a_drive_letter_are_refused_with_the_right_form(url):
    with pytest.raises(BadURL, match="three slashes before a drive letter"):
        read(url)
