"""Benchmarks that measure real node processes: `python -m bench`, or `make bench`.

Nothing here is a test. The newest figures are in `results/`, from which `RESULTS.md` is generated.
"""
