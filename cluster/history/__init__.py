"""Records the queues' activity over the last six hours. Each node keeps its own history."""
