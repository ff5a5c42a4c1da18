"""Output in a real browser: on the page, and with an EventSource while its node is killed."""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from tests.integration.gateway.page.looking import NARROW, looking
from tests.integration.gateway.page.proxy import NGINX, under_sub_path
from tests.integration.gateway.page.stage import ROOT, Stage, staged
from tests.integration.gateway.page.test_actions import HOSTILE
from tests.integration.gateway.rest_run import Run

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

LISTEN = """path => {
  Object.assign(window, { source: new EventSource(path), texts: [], ends: [], opened: 0 });
  source.onopen = () => { opened += 1; };
  source.addEventListener("piece", (event) => texts.push(JSON.parse(event.data).text));
  source.addEventListener("end", (event) => ends.push(JSON.parse(event.data).state));
}"""
REFERENCE = (ROOT / "docs" / "reference/rest.md").read_text("utf-8")
EXAMPLE = REFERENCE.split("```js\n")[1].partition("```")[0]
HIDDEN_BELOW = "one => one.scrollHeight - one.scrollTop - one.clientHeight"


@pytest.fixture(scope="module")
def stage(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with staged(tmp_path_factory.mktemp("output")) as found:
        yield found


@pytest.fixture
def rest(stage: Stage) -> Iterator[httpx.Client]:
    """At a node that does not lead."""
    leader = stage.leader
    url = next(url for name, url in stage.pages.items() if name != leader)
    with httpx.Client(base_url=url, timeout=40) as client:
        yield client


def test_output_and_logs_are_shown_as_text(browser: Browser, rest: httpx.Client) -> None:
    from axe_playwright_python.sync_playwright import Axe

    run = Run(rest)
    run.write("void", lines=["first try"])
    with looking(browser, f"{rest.base_url}#/tasks/{run.id}", viewport=NARROW) as page:
        output = page.get_by_role("group", name="Output")
        page.evaluate(f"id => {{ window.answer = {{ textContent: '' }}; {EXAMPLE} }}", run.id)
        page.wait_for_function("() => answer.textContent === 'void'")
        output.get_by_text("void").wait_for()
        run.again()
        pieces = HOSTILE, "\r", "\n  \x1b[31mred\x07\u202e"
        run.write(*pieces, lines=[HOSTILE], progress=40, progress_of=100)
        page.get_by_text("40 of 100").wait_for()
        assert output.locator("div").text_content() == f"{HOSTILE}\n  red\\u0007\\u202e"
        page.wait_for_function("text => answer.textContent === text", arg="".join(pieces))
        assert "The task ran again" in output.inner_text()
        page.locator("li", has_text="Attempt 2").get_by_text(HOSTILE).wait_for()
        first = page.locator("li", has_text="Attempt 1")
        first.get_by_text("Log, 1 line").click()
        first.get_by_text("first try").wait_for()
        found = Axe().run(page)
        assert not found.violations_count, found.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth") <= NARROW["width"]


def test_a_long_output_follows_its_end_or_the_reader(browser: Browser, rest: httpx.Client) -> None:
    run = Run(rest)
    lines = [f"line {number:<94}\n" for number in range(9_000)]
    texts = ["".join(lines[at : at + 100]) for at in range(0, len(lines), 100)]
    for at in range(0, len(texts), 18):
        run.write(*texts[at : at + 18])
    with looking(browser, f"{rest.base_url}#/tasks/{run.id}") as page:
        output = page.get_by_role("group", name="Output")
        output.get_by_text("line 8999").wait_for()
        assert output.evaluate(HIDDEN_BELOW) <= 1
        beginning: Any = output.text_content()
        assert len(beginning) < 60_000
        output.evaluate("one => { one.scrollTop = 0; }")
        run.write(texts[0], "the end")
        output.get_by_text("the end").wait_for()
        assert output.evaluate("one => one.scrollTop") == 0
        assert output.text_content() == f"{beginning}{texts[0]}the end"
        page.get_by_role("button", name="Show all").click()
        assert output.text_content() == "".join([*texts, texts[0], "the end"])


@pytest.mark.skipif(NGINX is None, reason="no nginx: apt-get install nginx-light")
def test_an_event_source_goes_on_at_another_node(
    browser: Browser, stage: Stage, rest: httpx.Client, tmp_path: Path
) -> None:
    leader, run = stage.leader, Run(rest)
    before, after = [" one\r\n", "\n\ndata: two\r"], ["three\u2028", "  "]
    with (
        under_sub_path(tmp_path, stage.pages[leader], str(rest.base_url)) as url,
        looking(browser, f"{url}#/tasks/{run.id}") as page,
    ):
        page.evaluate(LISTEN, run.path[1:] + "/stream")
        run.write(*before)
        page.wait_for_function("() => texts.length === 2")
        page.get_by_text("data: two").wait_for()
        stage.cluster.kill(leader)
        run.write(*after)
        run.complete()
        page.wait_for_function("() => source.readyState === EventSource.CLOSED")
        assert page.evaluate("[texts, ends, opened]") == [before + after, ["completed"], 2]
        page.get_by_text("three").wait_for()
        assert page.get_by_role("group", name="Output").inner_text().count("one") == 1
