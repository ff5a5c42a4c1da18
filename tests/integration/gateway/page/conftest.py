"""Fixtures for testing the web UI in Debian's Chromium, in headless mode."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from tests.integration.gateway.page.looking import PROGRAM, chromium
from tests.integration.gateway.page.stage import Stage, bad_day, held_back, staged, working

if TYPE_CHECKING:
    from playwright.sync_api import Browser


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Starts a browser, in which each test creates its own contexts.

    Playwright occupies this thread's event loop meanwhile, so coroutines must run in another
    thread.
    """
    if PROGRAM is None:
        pytest.skip("no chromium: apt-get install chromium")
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def shop(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    """Provides three nodes and a worker with varied failures. Each test must leave three nodes."""
    folder = tmp_path_factory.mktemp("shop")
    with staged(folder) as stage, working(stage.cluster, folder):
        bad_day(stage.cluster.url)
        held_back(stage.pages["n1"])
        yield stage
