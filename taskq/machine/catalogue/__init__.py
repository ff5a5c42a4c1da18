"""Implements the catalogue, in which workers publish the task functions that they can run.

The gateway and the command line read the catalogue to call a function without importing its code.
The state machine stores each definition as opaque bytes.
"""
