"""Stored errors, for the tests of their groups."""


def traceback_of(raised, line="pay(order)"):
    """Return a traceback of one frame that ends with `raised`."""
    return (
        f'Traceback (most recent call last):\n  File "/srv/shop/tasks.py", line 7, in charge\n    {line}\n{raised}\n'
    )
