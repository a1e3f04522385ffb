"""The supervisor: it talks to the broker and controls the executors. It never imports user code."""
