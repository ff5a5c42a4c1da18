"""Compares taskq with other brokers, such as RabbitMQ and NATS: `python -m bench.peers`."""
