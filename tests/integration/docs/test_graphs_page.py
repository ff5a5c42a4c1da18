"""docs/guides/graphs.md and its reference, followed by a reader in an empty folder."""

import shutil
from collections.abc import Callable

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed: NOT tested")
@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    somebody = reader(PATH=beside(), TASKQ_API__ENABLE_REST="true")
    somebody.follow((DOCS / "guides/graphs.md").read_text("utf-8"))
    somebody.follow((DOCS / "reference/graphs.md").read_text("utf-8"))
    assert {"python publish.py", "python shapes.py"} <= set(somebody.commands)
