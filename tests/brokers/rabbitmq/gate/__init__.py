"""The protocol of unique jobs and limits on RabbitMQ."""
