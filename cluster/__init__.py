"""The broker: storage, replication, the server for clients, and background duties.

Start reading at `node.py`, which builds a running node from these parts.
"""
