"""Random programs that must look the same on every broker.

A program is a list of steps. Its one worker takes every job that may start, and holds it until a step ends it. So the
running jobs are exactly those that may overlap, and each step leads to one state, however slow the machine is. SQLite
runs the program while it is written. Another broker must then reach the same view after each step.

Programs with an odd seed also deploy other options for one task. No view may show a job that an old rule holds.
In half of the programs, all tasks have a checkpoint.

To cover a new feature, add:

- a task option or a way to end a run to `tasks.py`, or an option of a call to `writer.py`;
- a version with that option to `VERSIONS`, if waiting jobs must follow it;
- a command to `steps.py`, with a method of `Writer` that proposes it;
- a value that users can see to `Stage._read`;
- a chosen difference to `differences.py`, and to the table in `docs/reference/brokers.md`.
"""
