"""docs/guides/encryption.md, followed by a reader who has a broker and `TASKQ_URL`."""

import re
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
        somebody.follow((DOCS / "guides/encryption.md").read_text("utf-8"))
    assert somebody.commands[-1] == "taskq encryption usage"
    rows = re.findall(r"\b[0-9a-f]{8}\b\W+(\d+)\W+(\d+)\W+(\d+)", somebody.terminal.text)
    assert sorted(rows) == [("1", "0", "0"), ("1", "0", "2")]
