"""Flows in the SQL broker. `dibs.brokers.flows` has their rules and tables."""
