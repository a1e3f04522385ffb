"""The operators' tools behind `dibs top`, `doctor`, `move`, `demo` and `chaos`, one folder each.

`harness/` has the parts that the demo and chaos share. No job needs any of them.
"""
