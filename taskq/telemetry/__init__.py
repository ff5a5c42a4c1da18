"""Spans and metrics of OpenTelemetry for submits, claims, runs and outcomes.

`points.py` is what the client and the worker call. It loads `recording.py`, and with that
`opentelemetry`, only if the program has configured a tracer provider.
"""
