"""docs/guides/grpc.md and its reference, followed by a reader in an empty folder."""

import shutil
from collections.abc import Callable

import pytest

from tests.integration.docs.conftest import DOCS, ROOT, beside
from tests.integration.docs.page import Reader


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    page = "".join(
        (DOCS / name).read_text("utf-8") for name in ("guides/grpc.md", "reference/grpc.md")
    )
    page = page.replace("```nginx", "```text")
    has_grpcurl = shutil.which("grpcurl") is not None
    somebody = reader(PATH=beside(), TASKQ_API__ENABLE_GRPC="true")
    shutil.copy(ROOT / "cluster/gateway/grpc/taskq.proto", somebody.folder)
    somebody.follow(page if has_grpcurl else page.partition("$ grpcurl")[0])
    assert any(line.startswith("python visit.py") for line in somebody.commands)
    if not has_grpcurl:
        pytest.skip("grpcurl is not installed: its commands are NOT tested")
