"""Workflows on taskq, beside DBOS, Celery and Temporal: `python -m bench.workflows`."""
