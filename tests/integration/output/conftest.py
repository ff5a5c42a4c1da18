"""An app on a broker in memory, and programs on a real node."""

from tests.integration.app.conftest import lab, node  # noqa: F401
from tests.integration.workflows.conftest import app, work  # noqa: F401
