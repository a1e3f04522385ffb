"""The parts of `LeaderState`. Each owns its state, and adds its effects to the one `LeaderStep` that they share.

Which jobs wait:  lifecycle (waiting, publishing again, ending), covering (pending holders)
What is known:    takeover, barriers (work that waits until earlier messages are read), reports (of the workers)
What changes one: merging, debouncing, cancelling, renewals, rewriting
A deployment:     declarations (whose code counts), reconciling (the passes), plain_backlog (jobs outside the gate)

None needs a connection or a clock. A receipt is any value but None by which the caller acknowledges a delivery.
"""
