"""docs/output.md, followed by a reader in an empty folder."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    somebody = reader(PATH=beside())
    somebody.follow((DOCS / "output.md").read_text("utf-8"))
    assert {"python listen.py", "python chapters.py"} <= set(somebody.commands)
