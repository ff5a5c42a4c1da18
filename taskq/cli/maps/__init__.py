"""`taskq maps`: the keys and values of the replicated maps."""
