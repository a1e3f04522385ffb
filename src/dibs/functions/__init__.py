"""Inspects the functions of users: their names, parameters and annotations.

Begin with `signature.py`, which checks, encodes and decodes the arguments of every job. `decorated.py` extends it to
decorated functions, and `round_trip.py` warns of arguments that JSON changes. `arrivals.py` does that for results
that pydantic restores. `keys.py` computes the keys of unique, limited and fair jobs. `listener.py` is the function
of `@app.consumer`.
"""
