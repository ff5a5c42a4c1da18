"""The page with a thousand queues, and how often it asks."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

import taskq
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.rest_node import rest_node

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

QUEUES = 1_000


@pytest.fixture(scope="module")
def url(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node with a task in each of many queues, and two in the last one."""
    with (
        rest_node(tmp_path_factory.mktemp("many")) as (node, _),
        taskq.Client(node.url) as client,
    ):
        names = [f"queue-{number:03}" for number in range(QUEUES)]
        client.submit_many([{"queue": name} for name in (*names, names[-1])])
        yield f"http://{node.addresses()['rest']}/"


def test_a_thousand_queues_come_in_pages(browser: Browser, url: str) -> None:
    with looking(browser, url) as page:
        page.get_by_role("link", name="All queues").click()
        page.get_by_text("Page 1 of 20").wait_for()
        # The deepest first.
        assert page.locator("tbody th a").first.text_content() == f"queue-{QUEUES - 1}"
        assert page.locator("tbody tr").count() == 50
        page.get_by_role("link", name="Next").click()
        page.get_by_text("Page 2 of 20").wait_for()
        page.get_by_label("Filter queues by name").fill("queue-12")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="queue-129").wait_for()
        assert page.locator("tbody tr").count() == 10


@pytest.mark.parametrize(("hidden", "pause_ms"), [("false", 2_000), ("true", 30_000)])
def test_it_asks_every_two_seconds_and_less_when_hidden(
    browser: Browser, url: str, hidden: str, pause_ms: int
) -> None:
    with looking(browser, url) as page:
        # Answers take no time on this clock, and timers say for when they are set.
        page.add_init_script(f"""
            Object.defineProperty(document, "hidden", {{ get: () => {hidden} }});
            performance.now = () => 0;
            window.timers = new Map();
            window.setTimeout = (ring, ms) => timers.set(ms, ring).size;
        """)
        page.reload()
        page.locator("tbody tr").first.wait_for()
        assert page.evaluate("[...timers.keys()]") == [pause_ms]
        with page.expect_request(lambda one: "/page/view/" in one.url):
            page.evaluate(f"timers.get({pause_ms})()")


def test_a_queue_is_paused_by_keyboard_alone(browser: Browser, url: str) -> None:
    with looking(browser, f"{url}#/queues/queue-007") as page:
        button = page.get_by_role("button", name="Pause queue-007")
        button.wait_for()
        page.keyboard.press("Tab")
        page.keyboard.press("Enter")  # to the content
        for _ in range(10):  # past the links to queues that need attention
            page.keyboard.press("Tab")
            if button.evaluate("one => one === document.activeElement"):
                break
        page.keyboard.press("Enter")
        page.get_by_role("dialog").get_by_text("Pause queue-007?").wait_for()
        page.keyboard.press("Escape")
        page.get_by_role("dialog").wait_for(state="hidden")
        assert button.evaluate("one => one === document.activeElement")
        page.keyboard.press("Enter")
        confirm(page, "Pause")
        page.get_by_text("Queue queue-007 is paused.").first.wait_for()
