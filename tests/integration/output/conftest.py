"""Fixtures for testing task output, on the in-memory broker and on a real node."""

from tests.integration.app.conftest import lab, node  # noqa: F401
from tests.integration.workflows.conftest import app, work  # noqa: F401
