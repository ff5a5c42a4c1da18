"""docs/guides/telemetry.md, followed by a reader who has a broker, in an empty folder."""

from collections.abc import Callable
from pathlib import Path

import pytest

from taskq.telemetry import attributes
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.nodes import serving_node

PAGE = (DOCS / "guides/telemetry.md").read_text("utf-8")


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader], tmp_path: Path) -> None:
    with serving_node(tmp_path / "node") as node:
        folder = tmp_path / "reader"
        folder.mkdir()
        reader(folder, PATH=beside(), TASKQ_URL=node.url).follow(PAGE)


def test_every_attribute_is_in_the_table() -> None:
    reference = (DOCS / "reference/telemetry.md").read_text("utf-8")
    table = reference.partition("## Attributes")[2].partition("\n## ")[0]
    names = {name for name in vars(attributes).values() if str(name).startswith("messaging.")}
    assert len(names) > 8
    missing = {name for name in names if f"`{name}`" not in table}
    assert missing == {"messaging.operation.type"}, "it stands as `.type`"
