"""Text for people, which several packages share.

`escaping.py` makes outside text safe to show, `notices.py` issues a producer's warnings, and `commands.py` builds the
commands that messages suggest. The other files each have one kind of hint or format.
"""
