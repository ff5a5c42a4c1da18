"""A search without matches suggests the search that was probably meant."""

from typing import Any

import pytest

from taskq.testing import Broker


@pytest.mark.parametrize(
    ("arguments", "suggestion"),
    [
        (["search", "order 4711"], "--tag order_id:4711"),
        (["search", "#4712"], "--text 4712"),
        (["search", "--tag", "order_id: 4711"], "--tag order_id:4711"),
        (["tasks", "--name", "report"], "--name shop.report"),
    ],
)
def test_a_search_without_matches_suggests_one_that_finds_the_task(
    broker: Broker, taskq: Any, arguments: list[str], suggestion: str
) -> None:
    task = broker.client().submit("q", b"4712", name="shop.report", tags=["order_id:4711"])
    assert f"taskq search {suggestion}\n" in taskq(*arguments).stderr
    assert str(task.id) in taskq("search", *suggestion.split()).stdout


def test_a_tag_that_exists_is_not_suggested_again(broker: Broker, taskq: Any) -> None:
    broker.client().submit("q", tags=["order_id:4711"])
    assert "--tag order_id" not in taskq("search", "--tag", "order_id:4711", "--queue", "r").stderr
