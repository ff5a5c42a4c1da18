"""Routes messages between the connections in `peers/` and the parts of a node.

The package also defines a member's settings, and the version and status that it reports to its
peers.
"""
