"""Opens the web UI in a browser, and interacts with it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

WIDE, NARROW = {"width": 1440, "height": 900}, {"width": 390, "height": 844}
# The headless shell comes first: the whole browser also renders its own toolbar for each context.
NAMES = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
PROGRAM = next(filter(None, map(shutil.which, NAMES)), None)


@contextmanager
def chromium() -> Iterator[Browser]:
    """The browser of this machine, without a window."""
    from playwright.sync_api import sync_playwright

    # Chromium's sandbox does not work for root.
    arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=PROGRAM, args=arguments)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def looking(browser: Browser, url: str, **options: Any) -> Iterator[Page]:
    """A page that must not have a single error, nor ask another host for anything."""
    context = browser.new_context(**{"viewport": WIDE, **options})
    context.set_default_timeout(10_000)
    page = context.new_page()
    flaws: list[str] = []
    page.on("pageerror", lambda error: flaws.append(str(error)))
    page.on("console", lambda said: flaws.append(said.text) if "Policy" in said.text else None)
    ours = url.partition("#")[0]
    page.on("request", lambda one: flaws.append(one.url) if not one.url.startswith(ours) else None)
    page.goto(url)
    try:
        yield page
        assert not flaws
    finally:
        context.close()


def settle(page: Page) -> None:
    """Waits until the view of the address has its content."""
    page.locator("main > section, main > .notice.bad").first.wait_for()
    page.get_by_text("Loading…").first.wait_for(state="detached")


def confirm(page: Page, act: str) -> None:
    """Presses the button of the question that the page asks."""
    page.get_by_role("dialog").get_by_role("button", name=act).click()
    page.get_by_role("dialog").wait_for(state="hidden")
