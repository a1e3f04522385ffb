"""One rule for all values: a value arrives equal to what was sent, with the same types, or it is refused.

It holds for arguments, results, the inputs of flows, checkpoints, the results of steps and the items of streams.
Begin with `carrier.py`, whose `write` does this:

1. `plain_json.py` writes the JSON that pages, SQL and other languages see, and `decoders.py` reads it back.
2. `conversion.py` checks the value against its annotation, and converts the parts that have another type.
3. `comparison.py` compares that value with the copy. Each difference becomes a step of a *fix*, or a refusal.

The fix is stored beside the JSON, and `restoring.py` applies it. Most values need none. A fix can name a class, but
the name only selects among the classes that annotations name: see `classes.py`. Nothing is ever imported.

These modules work on *columns*: lists of the parts that stand at the same place, such as one field of 10,000 objects.
So their loops run in C, and one step of a fix serves a whole column.
"""
