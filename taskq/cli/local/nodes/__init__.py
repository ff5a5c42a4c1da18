"""Configures and runs the broker or the nodes of a cluster on this machine."""
