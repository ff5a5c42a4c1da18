"""Fixtures for agents on the in-memory broker.

Pydantic AI takes a second to import, so tests load it lazily through the fixture `ai`.
"""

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
    """Imports and provides the module `kit`, which uses Pydantic AI."""
    gc.disable()  # Modules live until the end, so collecting would only waste time.
    try:
        from tests.integration.agents import kit
    finally:
        gc.freeze()
        gc.enable()
    return kit


@pytest.fixture(autouse=True)
def _logs_no_errors(caplog):
    """Fails a test during which asyncio has logged anything."""
    yield
    records = caplog.get_records("call")
    assert [record.message for record in records if record.name == "asyncio"] == []
