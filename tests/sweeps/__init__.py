"""Tests that fail, interrupt or fork at every step in turn. `DIBS_TEST_THOROUGH=1` runs all steps, not a sample."""
