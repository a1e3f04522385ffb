"""Inspects the functions of users: their names, parameters and annotations.

Begin with `signature.py`, which checks, encodes and decodes the calls of every task. `decorated.py` extends it to
decorated functions, and `places.py` passes each value to `dibs.values`. `keys.py` computes the keys of unique,
limited and fair jobs. `listener.py` is the function of `@app.consumer`.
"""
