"""Delivers webhooks.

When a task with a webhook ends, the cluster adds a delivery task to an internal queue. Each gateway
acts as a worker for that queue.

- `dispatcher.py` claims deliveries, signs them, and reports their outcomes.
- `receivers.py` decides when a request may be sent to each host.
- `sender.py` makes one HTTP request.
- `guard.py` decides which URLs and addresses are allowed.
"""
