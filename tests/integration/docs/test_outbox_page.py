"""docs/guides/outbox.md and its reference, followed by a reader in an empty folder."""

from collections.abc import Callable

import pytest

from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    with Broker() as broker:
        somebody = reader(PATH=beside(), TASKQ_URL=broker.url)
        somebody.follow((DOCS / "guides/outbox.md").read_text("utf-8"))
        somebody.follow((DOCS / "reference/outbox.md").read_text("utf-8"))
    assert "python order.py" in somebody.commands
