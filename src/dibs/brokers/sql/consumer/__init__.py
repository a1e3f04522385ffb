"""A worker's side of the SQL broker: when and what it claims, what it holds, and its pruning."""
