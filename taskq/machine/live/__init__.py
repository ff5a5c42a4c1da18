"""The state as the rules see it: queues, leases, workers and clocks."""
