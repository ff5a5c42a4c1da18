"""docs/guides/rest.md and its reference, followed by a reader in an empty folder."""

import shutil
from collections.abc import Callable

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader

PAGE = "".join((DOCS / name).read_text("utf-8") for name in ("guides/rest.md", "reference/rest.md"))


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed: NOT tested")
@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed: NOT tested")
@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader]) -> None:
    somebody = reader(PATH=beside(), TASKQ_API__ENABLE_REST="true")
    # In tests/integration/gateway, test_proxy.py runs nginx, and page/test_output.py the script.
    somebody.follow(PAGE.replace("```nginx", "```text").replace("```js\n", "```text\n"))
    assert sum(line.startswith("curl ") for line in somebody.commands) >= 5


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed: NOT tested")
@pytest.mark.slow
def test_the_page_about_functions(reader: Callable[..., Reader]) -> None:
    somebody = reader(PATH=beside(), TASKQ_API__ENABLE_REST="true")
    somebody.follow((DOCS / "guides/functions.md").read_text("utf-8"))
    assert len(somebody.commands) >= 6
