"""Reads and issues TLS certificates, and loads them for a node's ports."""
