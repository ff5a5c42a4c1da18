"""Fixtures for agents on the in-memory broker.

Pydantic AI takes a second to import, so tests load it lazily through the fixture `ai`.
"""

from __future__ import annotations

import gc
from functools import partial
from types import ModuleType

import pytest

from tests.integration.workflows.conftest import app, broker  # noqa: F401


@pytest.fixture(params=[pytest.param("once", marks=pytest.mark.slow), "replayed"])
def work(request, broker, app):  # noqa: F811
    return partial(broker.run, app, replay=request.param == "replayed")


@pytest.fixture(scope="session")
def ai() -> ModuleType:
    gc.disable()  # as during the collection of tests: modules live to the end
    try:
        from tests.integration.agents import kit
    finally:
        gc.freeze()
        gc.enable()
    return kit


@pytest.fixture(autouse=True)
def _logs_no_errors(caplog):
    yield
    assert [one.message for one in caplog.get_records("call") if one.name == "asyncio"] == []
