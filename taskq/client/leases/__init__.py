"""Claims tasks and keeps their leases for the worker, Celery, gRPC streams and webhooks.

keeper.py --> claims.py, heartbeats.py, reports.py --> held.py, contact.py --> link.py
"""
