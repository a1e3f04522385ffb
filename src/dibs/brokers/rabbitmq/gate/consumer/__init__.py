"""Every worker's side of the gate: it receives jobs from the leader, and reports their ends."""
