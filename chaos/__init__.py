"""Fault injection and randomized tests, which try to break the promises in `docs/promises.md`.

`README.md` explains how to run the experiments, and `RESULTS.md` has their results.
"""
