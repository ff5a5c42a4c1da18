"""The tags that an app makes of its option and of the arguments of a call."""

from datetime import date
from typing import Any
from uuid import UUID

import pytest

from taskq import App
from taskq.limits import TAG_SIZE_MAX, TAGS_PER_TASK_MAX


def charge(order_id, items=(), region="eu", **more): ...


def plain(order_id): ...


def task(function: Any = charge, **options: Any) -> Any:
    return App().task(name="charge", **options)(function)


@pytest.mark.parametrize(
    ("tags", "args", "expected"),
    [
        ("order_id", (4711,), ["order_id:4711"]),
        (["order_id", "region", "team:a"], ("A,1",), ["team:a", "order_id:A,1", "region:eu"]),
        (["order_id"], (None,), []),
        (["order_id"], (UUID(int=1),), [f"order_id:{UUID(int=1)}"]),
        (["order_id"], (date(2030, 1, 2),), ["order_id:2030-01-02"]),
        (["items"], (1, [7, 8, 7]), ["items:7", "items:8"]),
        (["coupon"], (1,), []),
        (lambda region: {region, 5}, (1,), ["eu", "5"]),
        (["order_id", lambda order_id: None], (False,), ["order_id:false"]),
    ],
)
def test_tags_of_a_call(tags: Any, args: tuple[Any, ...], expected: list[str]) -> None:
    spec = task(tags=tags).spec(*args)
    assert spec.tags == expected
    assert spec.command()


def test_options_add_to_the_tags_of_the_task() -> None:
    made = task(tags=["order_id", "coupon"])
    tags = made.options(tags=["urgent", "region"]).s(order_id=7, coupon="X").tags
    assert tags == ["urgent", "order_id:7", "coupon:X", "region:eu"]
    assert made.options(tags=None).s(7).tags is None
    assert App().by_name("elsewhere").options(tags="order_id").s(7).tags == ["order_id"]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"tags": ["order"]}, r"no argument 'order' \(it has order_id\); a fixed tag has a colon"),
        ({"tags": [""]}, "must not be empty"),
        ({"tags": [1.5]}, "must be a string"),
        ({"tags": ["a:" + "x" * TAG_SIZE_MAX]}, "at most 200 characters"),
        ({"tags": ["order_id"], "hide_args": True}, "would show an argument that hide_args hides"),
    ],
)
def test_mistakes_show_at_the_decorator(options: dict[str, Any], text: str) -> None:
    with pytest.raises((TypeError, ValueError), match=f"^charge: tags: .*{text}"):
        task(plain, **options)


def test_hidden_arguments_are_shown_only_on_purpose() -> None:
    with pytest.raises(ValueError, match="hide_args"):
        task(tags=["order_id"]).options(hide_args=True)
    with pytest.raises(ValueError, match="hide_args"):
        task(hide_args=True).options(tags=["order_id"])
    assert task(hide_args=True, tags=lambda order_id: order_id).s(7).tags == ["7"]


def test_no_argument_makes_a_submit_fail() -> None:
    made = task(tags=["items", "order_id"])
    (one,), (other,) = (made.s("x" * 5_000 + end).tags for end in "ab")
    assert (len(one) <= TAG_SIZE_MAX, one != other) == (True, True)
    for items in (list(range(99)), [f"{n}{',' * 300}" for n in range(15)]):
        with pytest.warns(UserWarning, match="charge: tags: some are left out"):
            spec = made.s(7, items)
        assert (spec.tags[0], len(spec.tags) <= TAGS_PER_TASK_MAX) == ("order_id:7", True)
        assert spec.command()
