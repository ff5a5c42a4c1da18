"""Retrying all tasks of a filter follows the same order as the client's bulk redrive."""

from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID

import pytest

import taskq
from taskq.messages.actions import ACT_COUNT_MAX
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.rest_node import rest_node

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

REPLACING = {"unique": "account", "on_conflict": "replace"}


def dead(client: taskq.Client, count: int, **options: Any) -> list[UUID]:
    handles = client.submit_many([{"queue": "mails", "max_retries": 0, **options}] * count)
    worker = client.worker()
    while claimed := worker.claim(["mails"]):
        worker.fail(*claimed, "OSError: no server")
    return [handle.id for handle in handles]


def test_a_retry_of_all_begins_with_the_oldest_and_takes_the_newest_of_a_key(
    browser: Browser, tmp_path: Path
) -> None:
    with rest_node(tmp_path) as (node, rest), taskq.Client(node.url) as client:
        dead(client, 1, **REPLACING)
        plain = dead(client, ACT_COUNT_MAX + 10)
        newest = dead(client, 1, **REPLACING)

        with looking(browser, f"{rest.base_url}/#/tasks?state=dead") as page:
            page.get_by_role("button", name="Retry all that match").click()
            page.get_by_role("dialog").get_by_text("212 dead tasks").wait_for()
            confirm(page, "Retry")
            page.get_by_text("1 skipped: a newer task has the same unique key").first.wait_for()

        worker = client.worker(concurrency=1_000)
        started = []
        while claimed := worker.claim(["mails"], max_tasks=100):
            started += [UUID(bytes=task.task_id) for task in claimed]
        assert started == plain + newest
