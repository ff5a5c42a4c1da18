"""Records OpenTelemetry spans and metrics when tasks are submitted, claimed, run and finished.

The client and the worker call the functions in `points.py`. Those functions import `recording.py`
and the `opentelemetry` library only if the program has configured a tracer provider.
"""
