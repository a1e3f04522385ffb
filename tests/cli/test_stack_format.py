"""The text of a stack."""

from dibs.ledger.stack import StackFrame, format_stack


def test_a_line_end_in_a_name_starts_no_line():
    text = format_stack([StackFrame(file="a\nb.py", line=1, function="c\nd", code="pass")])

    assert text.splitlines()[1:] == [r'  File "a\nb.py", line 1, in c\nd', "    pass"]
