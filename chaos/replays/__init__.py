"""Checks that async workflows replay deterministically, so that each run follows the previous one.

A *play* is one execution of a generated workflow, with at most one crash or cancellation.

- `programs` generates asyncio programs that are full of races.
- `play` runs a program on the test broker.
- `evidence` compares the traces of its runs.
- `campaign` chooses the plays for a program.

These modules use only the interface of version 0.3.0, so that a release can begin a play.
"""
