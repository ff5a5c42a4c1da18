"""Claims tasks and keeps their leases, for the worker, Celery, gRPC streams and webhooks.

A lease is the time for which a claimed task belongs to one worker. Start reading at `keeper.py`.
The modules depend on each other in this order:

    keeper.py --> claims.py, heartbeats.py, reports.py --> held.py, contact.py --> link.py
"""
