"""The pages on backups, a lost quorum and the nodes' secret, followed by an operator."""

from collections.abc import Callable

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader

pytestmark = [pytest.mark.thorough, pytest.mark.slow]


@pytest.mark.parametrize("page", ["backup", "quorum-lost", "raft-secret"])
def test_the_page(reader: Callable[..., Reader], page: str) -> None:
    # Else `taskq broker` takes the usual ports, which `taskq up` of another test may have chosen.
    somebody = reader(PATH=beside(), TASKQ_API__REST_PORT="0", TASKQ_API__GRPC_PORT="0")
    somebody.follow((DOCS / "operations" / f"{page}.md").read_text("utf-8"))
    assert any(line.startswith("taskq ") for line in somebody.commands)
