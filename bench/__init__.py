"""Measurements of a real broker process from outside: `python -m bench`, or `make bench`.

Nothing here is a test. The newest figures are in `results/`, from which `RESULTS.md` is generated.
"""
