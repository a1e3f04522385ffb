"""What tests do with the parts of the RabbitMQ broker. The servers are in `tests/support/rabbit_*.py`."""
