"""The connections between nodes: opaque messages over authenticated connections.

`network.PeerNetwork` sends bytes from one node to another, and knows nothing of Raft. `frames`,
`introduction` and `handshake` are pure.
"""
