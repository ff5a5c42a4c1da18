"""Measures the CPU time, disk space and memory per task and step: `python -m bench.sizing`."""
