"""Lets dibs run inside another program's process. These modules know no jobs.

`threads.py` runs blocking calls for coroutines, and `deadlines.py` limits their waits. `interruptions.py` cleans up
after Ctrl-C, and `closing.py` at exit. Code that differs between operating systems is in `system/`.
"""
