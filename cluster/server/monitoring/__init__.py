"""Serves a node's Prometheus metrics and health probes over HTTP."""
