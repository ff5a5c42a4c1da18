"""Accepts connections, handles TLS, and manages the sessions of clients and other nodes."""
