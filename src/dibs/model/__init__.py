"""The values and rules that the app, the brokers and the workers share. Nothing here does I/O.

Begin with `message.py`, a job as a broker stores it. A plain job also uses `body.py`, `headers.py`, `options.py`,
`backoff.py` and `codec.py`. Most other files have the rules of one feature, such as `keys.py` and `merging.py`
for unique jobs, `flows.py`, `checkpoints.py` and `pauses.py`. `parsing/` reads the times that operators type.
"""
