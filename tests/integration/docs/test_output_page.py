"""docs/guides/output.md and its reference, followed by a reader who has a broker."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.nodes import serving_node


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader], tmp_path: Path) -> None:
    with serving_node(tmp_path / "node") as node:
        somebody = reader(PATH=beside(), TASKQ_URL=node.url)
        somebody.follow((DOCS / "guides/output.md").read_text("utf-8"))
        somebody.follow((DOCS / "reference/output.md").read_text("utf-8"))
    assert "python listen.py" in somebody.commands
