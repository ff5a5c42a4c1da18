"""docs/guides/from-celery.md: both programs, each with its own kind of worker, on one node."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.nodes import serving_node

CELERY_PRINTS_THE_SAME = """
In the first terminal:

```console
$ celery -A with_celery worker --concurrency 1 --loglevel info
... ready.
```

In the third terminal:

```console
$ python with_celery.py
[Decimal('29.70'), Decimal('1.00')]
```
"""


@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader], tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        urls = dict.fromkeys(("TASKQ_URL", "CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"), node.url)
        somebody = reader(PATH=beside(), **urls)
        somebody.follow(
            (DOCS / "guides/from-celery.md").read_text("utf-8") + CELERY_PRINTS_THE_SAME
        )
    assert {f"python {name}.py" for name in ("with_celery", "with_taskq", "canvas")} <= set(
        somebody.commands
    )
