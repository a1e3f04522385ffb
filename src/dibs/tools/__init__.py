"""The operator's tools behind `dibs top`, `doctor`, `move`, `demo` and `chaos`."""
