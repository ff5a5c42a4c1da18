"""A third workload: the random workflows of `chaos.workflows`."""
