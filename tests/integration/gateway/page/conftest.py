"""A real browser: Debian's chromium, without a window."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from tests.integration.gateway.page.stage import Stage, bad_day, held_back, staged, working

if TYPE_CHECKING:
    from playwright.sync_api import Browser

NAMES = ("chromium", "chromium-browser", "google-chrome")


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Tests make contexts of their own. While it runs, this thread has an event loop: nothing
    asynchronous runs in it."""
    found = next(filter(None, map(shutil.which, NAMES)), None)
    if found is None:
        pytest.skip("no chromium: apt-get install chromium")
    from playwright.sync_api import sync_playwright

    # Chromium's sandbox does not work for root.
    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=found, args=arguments)
        yield browser
        browser.close()


@pytest.fixture(scope="module")
def shop(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    """Three nodes and a worker, after a bad day. Each test leaves three nodes."""
    folder = tmp_path_factory.mktemp("shop")
    with staged(folder) as stage, working(stage.cluster, folder):
        bad_day(stage.cluster.url)
        held_back(stage.pages["n1"])
        yield stage
