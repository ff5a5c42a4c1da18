"""The how-to pages, each followed by a reader who has a broker and `TASKQ_URL`, in an empty folder.

docs/guides/howto/testing.md needs no broker: tests/integration/testing/test_page.py.
"""

import re
from collections.abc import Callable, Iterator

import django
import pytest

from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.nodes import serving_node

# These have tests of their own.
APART = {"testing", "services"}
PAGES = {path.stem: path for path in (DOCS / "guides/howto").glob("*.md") if path.stem not in APART}
PAGES["workflows"] = DOCS / "guides/workflows.md"
PAGES["talking"] = DOCS / "guides/talking.md"
PAGES["agents"] = DOCS / "guides/agents.md"
PAGES["from-rq"] = DOCS / "guides/from-rq-huey-dramatiq.md"
PAGES["from-temporal"] = DOCS / "guides/from-temporal-dbos.md"
# Web servers take free ports. `taskq dev` has its page, which other tests switch off.
SERVERS = {"FLASK_RUN_PORT": "0", "UVICORN_PORT": "0", "TASKQ_API__ENABLE_REST": "true"}
# For the example in the reference. `shell` sets Django up, as pytest-django would.
PYTEST_IN_DJANGO = """
```console
$ export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
$ python manage.py shell -v 0 -c "import pytest; pytest.main(['-q', 'shop/test_mail.py'])"
...
1 passed...
```
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A broker that serves the readers of all pages; they use other queues."""
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url


@pytest.mark.parametrize("name", sorted(PAGES))
@pytest.mark.slow
def test_the_page(reader: Callable[..., Reader], url: str, name: str) -> None:
    page = PAGES[name].read_text("utf-8").partition("## Sentry")[0]  # see test_sentry_page.py
    if django.VERSION < (6,):  # as the page about Django says
        page = page.replace("from django.tasks ", "from django_tasks ")
    if name == "django":
        if django.VERSION >= (6, 1):
            page = re.sub(r"EMAIL_BACKEND = .*", "", page)
        page += (DOCS / "reference/django.md").read_text("utf-8") + PYTEST_IN_DJANGO
    somebody = reader(PATH=beside(), TASKQ_URL=url, **SERVERS)
    somebody.follow(page)
    if name == "workflows":
        somebody.follow((DOCS / "reference/workflows.md").read_text("utf-8"))
    assert any(re.search("taskq[ _]worker ", line) for line in somebody.commands)
