"""What one client or tenant may use of the gateway: memory, waiting calls, time of the node."""
