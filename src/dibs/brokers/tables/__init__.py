"""The SQL schema and its read queries, which the SQL broker and the index of RabbitMQ's ledger share.

Begin with `schema.sql` and `states.py`. `schema.py` creates the tables, and `queries.py` reads jobs. `ledger/` has
the statistics and reports.
"""
