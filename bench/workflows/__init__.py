"""Compares taskq's workflows with DBOS, Celery and Temporal: `python -m bench.workflows`."""
