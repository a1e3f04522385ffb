"""Builds flows from prepared calls: the inputs of each call, and the messages of all. `brokers/flows/` runs them."""
