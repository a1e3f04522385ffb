"""Real packet loss, in a network namespace of its own. `make test-network` runs these tests."""
