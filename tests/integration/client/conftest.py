"""Fixtures for the tests of the client library."""

from __future__ import annotations

import pytest

from taskq.client.calls import joining


@pytest.fixture(autouse=True)
def _a_request_for_each_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """The scripts of these tests act on single requests. `test_joining.py` is about shared ones."""
    monkeypatch.setattr(joining, "COUNT_MIN", 10**9)


@pytest.fixture(autouse=True)
def _without_stalls(steady_clock: None) -> None:
    """These tests have deadlines of a fraction of a second."""
