"""Checks the side effects that random workflows have on a simulated shop, under faults.

`programs` generates a workflow and its faults from a seed. `play` runs the workflow on the test
broker, `shop` records its effects, and `checks` verifies them. These modules use only taskq's
public interface, so they also run against a release. The package `undos` does the same for declared
compensation.
"""
