"""Implements the binary protocol between clients and nodes: frames, messages and the handshake.

This package performs no I/O, and does not depend on the state machine.
"""
