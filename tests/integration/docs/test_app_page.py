"""docs/guides/app.md and its reference, followed by a reader who has a broker and `TASKQ_URL`."""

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
        somebody.follow((DOCS / "guides/app.md").read_text("utf-8"))
        somebody.follow((DOCS / "reference/app.md").read_text("utf-8"))
    assert {"python main.py", "python awaiting.py"} <= set(somebody.commands)
