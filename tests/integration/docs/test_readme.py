"""README.md: its program, run in an empty folder; its form; the links of all pages."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.docs.conftest import DOCS, ROOT, beside
from tests.integration.docs.page import Reader, blocks_of

README = (ROOT / "README.md").read_text("utf-8")
PAGES = [ROOT / "README.md", *sorted(DOCS.rglob("*.md")), *sorted(ROOT.glob("deploy/k8s/*.md"))]
SCHEDULE_IS_DECLARED = """
In the first terminal:

```console
10:15:02 INFO    Schedules: mail.
```
"""


def test_it_leads_to_a_running_workflow(reader: Callable[..., Reader]) -> None:
    after_installing = README.partition("```sh\n")[2].partition("```\n")[2]
    visitor = reader(PATH=beside(), TASKQ_BROKER__PORT="0")
    visitor.follow(after_installing + SCHEDULE_IS_DECLARED)
    assert "shop.welcome.submit" in visitor.commands[-1]


def test_first_screen_says_what_matters() -> None:
    first_screen = "\n".join(README.splitlines()[:28])
    for words in ("make run", "make test", "pip install", "@app.task", "periodic", "@app.workflow"):
        assert words in first_screen
    program = next(block.body for block in blocks_of(README) if block.kind == "python")
    assert len([line for line in program.splitlines() if line]) <= 10


def test_it_is_short_and_promises_no_more_than_holds() -> None:
    assert len(README.splitlines()) <= 120
    assert "At least once: your function may run twice" in README
    assert "exactly " + "once" not in README.lower()


def test_its_times_of_failover_are_those_of_the_results() -> None:
    results = (ROOT / "chaos/RESULTS.md").read_text("utf-8")
    medians = dict(re.findall(r"\| leader ([^|]+), \d+ times \| gap: median ([\d,]+ ms)", results))
    slowest = max(medians, key=lambda kind: int(re.sub(r"\D", "", medians[kind])))
    assert slowest == "mute", "the README calls a silent leader the slowest kind of failure"
    measured = [medians["crash"], medians[slowest]]
    assert re.findall(r"\*\*([\d,]+ ms)\*\*", README) == measured, "copy them to the README"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    text = page.read_text("utf-8")
    for target in re.findall(r"\]\((?!https?://)([^)\s]+)\)", text):
        path, _, anchor = target.partition("#")
        found = page.parent / path if path else page
        assert found.exists(), target
        if anchor:
            titles = re.findall(r"^#+ (.*)$", found.read_text("utf-8"), re.MULTILINE)
            assert anchor in {_anchor(title) for title in titles}, target


def _anchor(title: str) -> str:
    """What GitHub makes of a heading."""
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
