"""An executor: it imports the app and runs jobs. It receives them from its supervisor, never from the broker.

A job arrives through `ipc.py`, and a slot of `pools/` passes it to `executor.py`. That calls `dibs.execution` inside
`runs/run_wrapper.py`. `preload/` serves only `--preload`.
"""
