"""The history of jobs in the SQL broker. `dibs.ledger.ledger` states the contract."""
