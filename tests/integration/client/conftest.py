"""Fixtures for the tests of the client library."""

import pytest

from taskq.client.calls import joining


@pytest.fixture(autouse=True)
def _a_request_for_each_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stops the client from joining calls into batches.

    The scripts of these tests act on single requests. `test_joining.py` tests the batches.
    """
    monkeypatch.setattr(joining, "COUNT_MIN", 10**9)


@pytest.fixture(autouse=True)
def _without_stalls(steady_clock: None) -> None:
    """Uses the steady clock, because these tests have deadlines of a fraction of a second."""
