"""The gateway's access to its node, and the limits on that access.

REST, gRPC, the web UI and webhooks all use this package. It does not depend on HTTP or gRPC.

- `broker.py` sends a client's command to the node, and returns the reply.
- `links.py` pools the connections to the node.
- `channel.py` opens these connections.
"""
