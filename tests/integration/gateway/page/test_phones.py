"""On a phone, every view and every dialog fits the screen, even with very long texts."""

from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import taskq
from tests.integration.gateway.page import scenes
from tests.integration.gateway.page.looking import NARROW, looking
from tests.integration.gateway.page.orders import at_work, dead_order
from tests.integration.gateway.page.tour import addresses, overflowing, tour
from tests.integration.gateway.rest_node import rest_node

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


def test_no_view_or_dialog_is_wider_than_a_phone(browser: Browser, tmp_path: Path) -> None:
    settings = {"broker.max_batch_claim": 1_000}
    with rest_node(tmp_path, settings) as (node, _), taskq.Client(node.url) as client:
        views = addresses(client, scenes.long(client))
        with at_work(node.url) as shop:
            views["order"] = f"#/tasks/{dead_order(shop, 17)}"
        views |= scenes.dead_workflows(node.url)
        url = f"http://{node.addresses()['rest']}/"
        with looking(browser, url, viewport=NARROW, reduced_motion="reduce") as page:
            misfits = {name: overflowing(page) for name in tour(page, url, views)}
    assert any("dialog" in name and "run-again" in name for name in misfits)
    assert {name: found for name, found in misfits.items() if found} == {}
