"""Provides an in-memory broker for testing programs that use taskq.

The broker uses the real state machine and the real client, but its clock moves only when the test
advances it. It needs no server process or disk, and works without the `[broker]` extra.

    from taskq.testing import Broker

    with Broker() as broker:
        client = broker.client()
        handle = client.submit("mails", b"to: ann@example.org", delay=60)
        broker.advance(60)
        worker = client.worker()
        [task] = worker.claim(["mails"])
        worker.complete(task, b"sent")
        assert handle.result() == b"sent"

With pytest, add `pytest_plugins = ["taskq.testing.fixtures"]` to `conftest.py` to get the fixtures
`taskq_broker` and `taskq_url`.
"""

from taskq.testing.broker import Broker

__all__ = ["Broker"]
