"""The PostgreSQL broker's surroundings: one new database per world, owned by a role that is not a superuser."""

import secrets

from dibs.brokers import connect


class PostgresWorld:
    """An empty database. dibs creates its schema there on first use."""

    name = "postgres"
    is_durable = True
    priorities = 10
    delay_step = 0.001
    refuses_duplicates = True

    def __init__(self, node, *, port=None, template="template1"):
        """Copy the database `template`. With `port`, handles connect through that proxy or pooler."""
        self.node = node
        self.database = f"t{secrets.token_hex(4)}"
        self.url = self.url_for(port=port)
        self._handles = []
        node.sql(f"CREATE DATABASE {self.database} OWNER app TEMPLATE {template} STRATEGY file_copy")

    def url_for(self, *, user="app", port=None):
        """Return the URL for another role (`name:password`), or through a proxy."""
        return self.node.url(self.database, user=user, port=port)

    def open(self, url=None, **options):
        """Return a fresh handle, as another process would have. Options go to `connect`."""
        broker = connect(url or self.url, **options)
        self._handles.append(broker)
        return broker

    def connect(self, **options):
        """Return a superuser's psycopg connection, by default in autocommit mode. The caller closes it."""
        return self.node.connect(self.database, **options)

    def sql(self, statement, parameters=None):
        """Run a statement as the superuser, and return its rows."""
        return self.node.sql(statement, parameters, database=self.database)

    def backends(self):
        """Return the process ids behind the connections of everyone except the superuser."""
        query = "SELECT pid FROM pg_stat_activity WHERE datname = %s AND usename <> 'postgres' ORDER BY pid"
        return [pid for (pid,) in self.node.sql(query, [self.database])]

    def restart(self):
        """Stop and start the server, on the same data."""
        self.node.restart()

    def close(self):
        """Close all handles and drop the database."""
        self.node.start()  # a test may have left it down
        for broker in self._handles:
            broker.close()
        self.node.sql(f"DROP DATABASE {self.database} WITH (FORCE)")
