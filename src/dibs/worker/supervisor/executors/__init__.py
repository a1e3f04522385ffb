"""The supervisor's handles to its executors: their processes, connections, jobs and time limits."""
