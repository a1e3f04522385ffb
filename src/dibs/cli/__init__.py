"""The `dibs` command. Begin with `main.py`; `commands.py` has the table of commands.

Every other module here is the command of its name. The code that commands share is in `input/` and `output/`.
"""
