"""Benchmarks of single features, each through the interface that users call."""
