"""Experiments that inject faults into clusters of real node processes."""
