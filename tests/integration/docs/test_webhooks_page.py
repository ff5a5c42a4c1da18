"""docs/guides/webhooks.md, followed by a reader in an empty folder."""

from collections.abc import Callable

import pytest

from chaos.ports import free_ports
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    (port,) = free_ports(1)
    page = (DOCS / "guides/webhooks.md").read_text("utf-8").replace("8000", str(port))
    somebody = reader(PATH=beside())
    somebody.follow(page.replace("```yaml", "```text"))
    assert "python receive.py" in somebody.commands
