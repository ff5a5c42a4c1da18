"""The server of a node: client connections, request handling, metrics and health probes.

This package reaches the replicated state only through `requests.replica.ReplicaPort`.
`cluster/node.py` creates the server.
"""
