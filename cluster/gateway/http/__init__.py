"""The gateway's HTTP server, with its connection handling, limits and origin checks."""
