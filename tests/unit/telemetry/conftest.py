"""Enables OpenTelemetry, and records its data for the tests in this folder."""

from collections.abc import Iterator

import pytest

from tests.recorded import Recorded, recording


@pytest.fixture
def recorded() -> Iterator[Recorded]:
    with recording() as data:
        yield data
