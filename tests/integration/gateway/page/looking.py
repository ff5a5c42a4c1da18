"""Opens the web UI in a browser, and interacts with it."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from chaos.live.node import START_SECS

if TYPE_CHECKING:
    from playwright.sync_api import Browser, ConsoleMessage, Page, Request

WIDE = {"width": 1440, "height": 900}
NARROW = {"width": 390, "height": 844}
# The headless shell comes first: the whole browser also renders its own toolbar for each context.
NAMES = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
PROGRAM = next(filter(None, map(shutil.which, NAMES)), None)


@contextmanager
def chromium() -> Iterator[Browser]:
    """Starts this machine's browser in headless mode."""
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
    """Opens a page. Fails the test if the page has an error, or sends a request elsewhere."""
    context = browser.new_context(**{"viewport": WIDE, **options})
    context.set_default_timeout(10_000)
    page = context.new_page()
    flaws: list[str] = []
    base_url = url.partition("#")[0]

    def note_policy_violation(message: ConsoleMessage) -> None:
        if "Policy" in message.text:
            flaws.append(message.text)

    def note_foreign_request(request: Request) -> None:
        if not request.url.startswith(base_url):
            flaws.append(request.url)

    page.on("pageerror", lambda error: flaws.append(str(error)))
    page.on("console", note_policy_violation)
    page.on("request", note_foreign_request)
    # A node serves before its gateway has started. Until then, the port only queues connections.
    context.request.get(base_url, timeout=START_SECS * 1000)
    page.goto(url)
    try:
        yield page
        assert not flaws
    finally:
        context.close()


def settle(page: Page) -> None:
    """Waits until the current view has loaded its content."""
    page.locator("main > section, main > .notice.bad").first.wait_for()
    page.get_by_text("Loading…").first.wait_for(state="detached")


def confirm(page: Page, act: str) -> None:
    """Presses the dialog's button with the label `act`, and waits until the dialog closes."""
    page.get_by_role("dialog").get_by_role("button", name=act).click()
    page.get_by_role("dialog").wait_for(state="hidden")
