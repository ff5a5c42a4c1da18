"""docs/encryption.md, followed by a reader in an empty folder."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    somebody = reader(PATH=beside())
    somebody.follow((DOCS / "encryption.md").read_text("utf-8"))
    assert somebody.commands[-1] == "taskq encryption usage"
    rows = re.findall(r"\b[0-9a-f]{8}\b\W+(\d+)\W+(\d+)\W+(\d+)", somebody.terminal.text)
    assert sorted(rows) == [("1", "0", "0"), ("1", "0", "2")]
