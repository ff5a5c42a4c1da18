"""taskq beside RabbitMQ and NATS JetStream, in turns on one machine: `python -m bench.peers`."""
