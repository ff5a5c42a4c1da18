"""Defines the channels that share the connection between two nodes.

The first byte of each message is its channel. `Links` uses it to choose the message's handler.
"""

RAFT = b"\0"  # Raft messages, for the driver
FOUNDING = b"\1"  # founding a cluster
SNAPSHOT = b"\2"  # a whole state, for a node that is too far behind
FORWARD = b"\3"  # forwarded requests of clients, and their answers
NOTE = b"\4"  # the sender's address for clients, its condition and its version
MEMBERS = b"\5"  # the members that the sender knows, and its Raft address

CHANNELS = frozenset((RAFT, FOUNDING, SNAPSHOT, FORWARD, NOTE, MEMBERS))
