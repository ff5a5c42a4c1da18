"""Benchmarks of a cluster under realistic use, which alternate with another version of taskq."""
