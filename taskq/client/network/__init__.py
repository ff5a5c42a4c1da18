"""Connects a client to the leader of its cluster.

Each client has a `Channel`, which holds its settings. The channel creates a `Link` for the current
event loop. The link retries calls, and sends them over a `Connection` to one node.
"""
