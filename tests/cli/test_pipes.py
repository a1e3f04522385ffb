"""Output into a pipe does not depend on the width of a terminal."""

import pytest


@pytest.mark.parametrize("command", ["dead", "dead list fragile", "errors", "top"])
def test_an_error_is_not_cut_in_a_pipe(shell, command):
    error = "word " * 30 + "end"
    shell.make_dead(error)

    assert error in shell.ok(*command.split(), COLUMNS="60").out
