"""The SQL schema and its read queries, which the SQL broker and the index of RabbitMQ's ledger share."""
