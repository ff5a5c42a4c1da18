"""Nodes and loads that the benchmarks share."""
