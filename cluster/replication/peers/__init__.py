"""Carries messages between the nodes of a cluster over authenticated connections.

The entry point is `PeerNetwork` in `network.py`. It treats messages as opaque bytes, and knows
nothing about Raft.
"""
