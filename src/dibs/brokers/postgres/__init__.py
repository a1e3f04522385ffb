"""`postgresql://`: the SQL broker's engine for a PostgreSQL server.

`engine.py` and `session.py` implement `dibs.brokers.sql.engine`. `database.py` opens every connection,
`libpq/connection.py` runs statements on one, and `installer.py` creates the objects of `schema/`.
"""
