"""docs/rest.md, followed by a reader in an empty folder."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable

import pytest

from cluster.gateway.rest.acts import ACTS
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader

PAGE = (DOCS / "rest.md").read_text("utf-8")


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed: NOT tested")
@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    somebody = reader(PATH=beside(), TASKQ_API__ENABLE_REST="true")
    somebody.follow(PAGE)
    assert sum(line.startswith("curl ") for line in somebody.commands) >= 5


def test_every_resource_is_in_the_table() -> None:
    table = PAGE.partition("## Resources")[2].partition("\n## ")[0]
    words = set(re.findall(r"[a-z]+", table))
    for act in ACTS:
        last = act.path.rpartition("/")[2].strip("{}").partition("_")[0]
        assert last in words, f"{act.method} {act.path} is not in docs/rest.md"
