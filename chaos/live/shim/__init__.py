"""Simulates a disk that can lose power, or be slow, full or broken.

A C library is preloaded into the node, and intercepts its file operations. This package builds and
controls that library. See `disk.h` for the intercepted calls, and `chaos/live/power.py` for power
cuts.
"""
