"""One connection to a PostgreSQL server: its login, its parameters and its pipeline."""
