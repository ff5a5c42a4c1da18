"""Each view with real work, as people see it: wide and narrow, light and dark, by keyboard."""

from typing import TYPE_CHECKING

import httpx
import pytest

from tests.integration.gateway.page.looking import NARROW, WIDE, looking
from tests.integration.gateway.page.stage import Stage

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

VIEWS = {
    "#/": "TimeoutError: mail.example.org took longer than",
    "#/tasks?state=dead": "'ann0@example.org'",
    "#/search?q=ann0": "'ann0@example.org'",
    "#/names": "shop.thumbnail",
    "#/queues": "No worker",
    "#/queues/reports": "No worker serves queue reports.",
    "#/queues/mails?state=dead": "ann0@example.org",
    "#/failures": "has no text",
    "#/workflows": "No workflow is suspended.",
    "#/schedules": "Paused: stocktaking",
    "#/limits": ": refund bug",
    "#/workers": "MiB",
    "#/cluster": "Disk free",
}


@pytest.mark.timeout(150)  # a cluster with its work, and axe on each view
@pytest.mark.parametrize(("scheme", "viewport"), [("light", WIDE), ("dark", NARROW)])
def test_every_view_shows_what_there_is_without_a_barrier(
    browser: Browser, shop: Stage, scheme: str, viewport: dict[str, int]
) -> None:
    from axe_playwright_python.sync_playwright import Axe

    with looking(browser, shop.pages["n2"], color_scheme=scheme, viewport=viewport) as page:
        (dead,) = httpx.get(f"{shop.pages['n2']}v1/dead?limit=1", timeout=30).json()["tasks"]
        for address, text in {**VIEWS, f"#/tasks/{dead['task_id']}": "Timeline"}.items():
            page.goto(shop.pages["n2"] + address)
            page.get_by_text(text).filter(visible=True).first.wait_for()
            found = Axe().run(page)
            assert not found.violations_count, f"{address}: {found.generate_report()}"
            width = page.evaluate("document.documentElement.scrollWidth")
            assert width <= viewport["width"], address


def test_the_back_button_leads_back(browser: Browser, shop: Stage) -> None:
    with looking(browser, shop.pages["n1"]) as page:
        page.get_by_role("link", name="Queues", exact=True).click()
        page.get_by_role("table").get_by_role("link", name="reports").click()
        page.get_by_role("heading", name="reports", level=1).wait_for()
        page.go_back()
        page.get_by_role("heading", name="Queues", level=1).wait_for()
        page.go_back()
        page.get_by_role("heading", name="two queues need attention").wait_for()
