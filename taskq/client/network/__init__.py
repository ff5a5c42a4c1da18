"""The client's way to the leader: addresses, TLS, dialling and connections."""
