"""Walks through the views of the web UI and their dialogs, and finds what does not fit."""

import re
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING
from urllib.parse import quote

import taskq
from tests.integration.gateway.page.looking import settle

if TYPE_CHECKING:
    from playwright.sync_api import Page

TABS = (
    *("tasks", "queues", "names", "failures", "workflows"),
    *("schedules", "limits", "workers", "cluster"),
)
# Marks one button for each label with the attribute `data-tour`, and returns the labels. It leaves
# out the buttons of filters, searches, headings and output, which open no dialog.
_MARK_BUTTONS = """() => {
    const labels = new Set();
    for (const button of document.querySelectorAll("main button:enabled")) {
        const label = button.innerText;
        const isOther = button.closest(".filter, .scanning, .said, h2, .output");
        if (isOther || !button.checkVisibility() || labels.has(label)) continue;
        button.dataset.tour = labels.size;
        labels.add(label);
    }
    return [...labels];
}"""
# Describes the elements that stick out of the window, their section or their dialog. A graph
# scrolls sideways by design.
_OVERFLOWING = """() => {
    const misfits = [];
    for (const element of document.querySelectorAll("header *, main *, dialog, dialog *")) {
        if (element.closest(".scrolls, .unseen, .clamp") || !element.checkVisibility()) continue;
        const frame = element.parentElement.closest("section, dialog") ?? document.documentElement;
        const outer = frame.getBoundingClientRect();
        const inner = element.getBoundingClientRect();
        if (inner.width > 0 && (inner.right > outer.right + 1 || inner.left < outer.left - 1)) {
            misfits.push(`${element.tagName}: ${element.textContent.slice(0, 60)}`);
        }
    }
    for (const box of document.querySelectorAll("html, dialog")) {
        if (box.scrollWidth > box.clientWidth) misfits.push(`${box.tagName} scrolls sideways`);
    }
    return misfits;
}"""


def addresses(client: taskq.Client, sought: str) -> dict[str, str]:
    """Returns the address of each view by its name, with one task in each of several states."""
    found = {"overview": "#/", "search": f"#/search?q={quote(sought)}"}
    found |= {name: f"#/{name}" for name in TABS}
    for state in ("dead", "retrying", "leased", "completed"):
        for task in client.tasks(state=state, newest=True, limit=1):
            found[f"task-{state}"] = f"#/tasks/{task.id}"
            found.setdefault("queue", f"#/queues/{task.queue}?state={state}")
    return found


def tour(page: Page, url: str, views: Mapping[str, str]) -> Iterator[str]:
    """Shows each view and each of its dialogs, and yields a name for each. Confirms nothing."""
    for name, address in views.items():
        page.goto(url + address)
        settle(page)
        yield name
        for index, label in enumerate(page.evaluate(_MARK_BUTTONS)):
            page.locator(f"[data-tour='{index}']").dispatch_event("click")
            dialog = page.get_by_role("dialog")
            dialog.wait_for()
            dialog.locator(".choice button:disabled").wait_for(state="detached")
            yield f"{name}-dialog-{index}-{re.sub(r'[^a-z]+', '-', label.lower())[:20]}"
            page.keyboard.press("Escape")
            page.locator("dialog").wait_for(state="detached")
            if page.url != url + address:  # The button has led to the view of a task.
                break
        page.evaluate(
            "document.querySelectorAll('[data-tour]').forEach(b => delete b.dataset.tour)"
        )


def overflowing(page: Page) -> list[str]:
    """Describes the elements that stick out of the window, their section or their dialog."""
    misfits: list[str] = page.evaluate(_OVERFLOWING)
    return misfits
