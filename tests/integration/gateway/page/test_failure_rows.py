"""A row of Failures stands for one line that raised, and its Delete removes only those tasks."""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import pytest

import taskq
from taskq.functions.failure import describe
from tests.integration.gateway.page.looking import confirm, looking
from tests.integration.gateway.rest_node import rest_node

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow


class Node(NamedTuple):
    client: taskq.Client
    failures_url: str


@pytest.fixture(scope="module")
def node(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with rest_node(tmp_path_factory.mktemp("failures")) as (live, _):
        addresses = live.addresses()
        with taskq.Client(f"taskq://{addresses['broker']}") as client:
            yield Node(client, f"http://{addresses['rest']}/#/failures")


def charge(problem: str) -> None:
    if problem == "the bank is down":
        raise RuntimeError(problem)
    raise RuntimeError(problem)


def fail(client: taskq.Client, queue: str, problems: list[str]) -> None:
    """Makes a dead task for each problem, with the error text that a worker would report."""
    worker = client.worker()
    for problem in problems:
        client.submit(queue, name="charge", tags=[problem], max_retries=0)
        with pytest.raises(RuntimeError) as raised:
            charge(problem)
        worker.fail(*worker.claim([queue]), describe(raised.value))


def dead_problems(client: taskq.Client, queue: str) -> Counter[str]:
    return Counter(task.tags[0] for task in client.search(queue=queue, state="dead"))


def test_delete_keeps_the_tasks_of_another_line_in_the_function(
    browser: Browser, node: Node
) -> None:
    fail(node.client, "lines", ["the bank is down"] * 3 + ["the card has expired"] * 2)

    with looking(browser, f"{node.failures_url}?queue=lines") as page:
        page.get_by_role("button", name="Delete: RuntimeError: the bank is down").wait_for()
        page.get_by_role("button", name="Delete: RuntimeError: the card has expired").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_text("Two dead tasks").wait_for()
        assert dialog.get_by_role("listitem").count() == 0
        confirm(page, "Delete")

    assert dead_problems(node.client, "lines") == {"the bank is down": 3}


def test_the_confirmation_lists_the_messages_of_the_tasks_that_it_deletes(
    browser: Browser, node: Node
) -> None:
    fail(node.client, "texts", ["the bank is down", "no <b>name</b>", "no card 1", "no card 1"])

    with looking(browser, f"{node.failures_url}?queue=texts") as page:
        page.get_by_text("The messages differ").wait_for()
        page.get_by_role("button", name="Delete: RuntimeError: no ").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_text("Three dead tasks").wait_for()
        frequent, rare = dialog.get_by_role("listitem").all_inner_texts()
        fail(node.client, "texts", ["no time"])
        confirm(page, "Delete")

    assert frequent.startswith("2 tasks")
    assert "no card 1" in frequent
    assert rare.startswith("1 task")
    assert "no <b>name</b>" in rare
    assert dead_problems(node.client, "texts") == {"the bank is down": 1, "no time": 1}


def test_messages_that_differ_only_in_a_number_are_told_apart(browser: Browser, node: Node) -> None:
    fail(node.client, "numbers", ["HTTP Error 503"] * 4 + ["HTTP Error 410"])

    with looking(browser, f"{node.failures_url}?queue=numbers") as page:
        page.get_by_text("The messages differ").wait_for()
        page.get_by_role("button", name="Delete: RuntimeError: HTTP").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_text("Five dead tasks").wait_for()
        notes = dialog.get_by_role("listitem").all_inner_texts()

    assert notes == [
        "4 tasks failed with “HTTP Error 503”.",
        "1 task failed with “HTTP Error 410”.",
    ]
