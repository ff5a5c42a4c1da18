"""A simulator workload that runs the random workflows of `chaos.workflows`."""
