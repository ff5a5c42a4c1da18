"""Reads and issues TLS certificates, and loads them for a node's ports.

No other part of the broker imports the library `cryptography`.
"""
