"""Somebody looks while the leader dies: the page goes on, and says what it knows."""

from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import taskq
from tests.integration.gateway.page.looking import looking
from tests.integration.gateway.page.stage import staged

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


@pytest.mark.timeout(150)  # three nodes start, and start again
def test_the_page_goes_on_without_the_leader(browser: Browser, tmp_path: Path) -> None:
    with staged(tmp_path) as stage, taskq.Client(stage.cluster.url) as client:
        client.submit("orders")
        leader = stage.leader
        first, second = (name for name in stage.pages if name != leader)
        with looking(browser, stage.pages[first]) as page:
            page.get_by_text("All 3 nodes are healthy").wait_for()
            stage.cluster.kill(leader)
            page.get_by_text("2 of 3 nodes are healthy; the cluster stops").wait_for()
            page.get_by_role("heading", name="one queue and the cluster need attention").wait_for()
            page.get_by_role("rowheader", name="orders").wait_for()
            # Without a majority nobody leads: what this node knows by itself stays to be seen.
            stage.cluster.kill(second)
            page.get_by_role("heading", name="Leader unknown: this node cannot reach").wait_for()
            page.get_by_role("link", name="Queues", exact=True).click()
            page.get_by_role("rowheader", name="orders").wait_for()
            page.get_by_text(f"The data shown is {first}'s own copy, as of").wait_for()
            page.get_by_role("link", name="Cluster", exact=True).click()
            page.get_by_role("rowheader", name=second).wait_for()
            assert page.locator("tbody td:first-of-type").all_inner_texts() == ["\N{EN DASH}"] * 3
            page.get_by_role("link", name="Queues", exact=True).click()
            stage.cluster.start([leader, second])
            page.get_by_text("All 3 nodes are healthy").wait_for(timeout=30_000)
            # The node itself ends.
            stage.cluster.kill(first)
            page.get_by_text("is not responding. Retrying.").wait_for()
            page.get_by_role("rowheader", name="orders").wait_for()
            # A view that was open before keeps its data. No view calls the cluster healthy.
            for name, age_text in [("Limits", "Its last answer was"), ("Queues", " s old.")]:
                page.get_by_role("link", name=name, exact=True).click()
                page.get_by_text(age_text).wait_for()
                assert "healthy" not in page.locator("main").inner_text()
            page.get_by_role("rowheader", name="orders").wait_for()
            stage.cluster.start([first])
            page.get_by_text("is not responding").wait_for(state="detached", timeout=30_000)
            page.get_by_text("All 3 nodes are healthy").wait_for(timeout=30_000)
