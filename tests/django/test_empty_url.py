"""A setting that is empty by mistake does not choose the default file."""

import pytest


@pytest.mark.parametrize(
    ("options", "empty"), [({}, "DIBS_URL"), ({"url": " "}, "'url'"), ({"database": ""}, "'database'")], ids=str
)
def test_an_empty_setting_or_variable_fails_the_check(project, options, empty):
    project.configure(f"backend['OPTIONS'] = {options!r}")
    project.env["DIBS_URL"] = ""

    assert f"{empty} is empty" in project.manage("check", code=1)
