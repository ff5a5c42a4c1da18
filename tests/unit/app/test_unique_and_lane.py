"""Unique keys and lanes, made of the arguments of a submit."""

from typing import Any
from uuid import UUID

import pytest

from taskq import App, Task


def task(**options: Any) -> Task[..., Any]:
    def function(user, reason="name", *, tags: set[str] | None = None): ...

    return App().task(name="f", **options)(function)


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ({"unique": True}, 'f(reason="name", tags=null, user=7)'),
        ({"debounce": 1}, 'f(reason="name", tags=null, user=7)'),
        ({"unique": ["user"]}, "f(user=7)"),
        ({"unique": "user"}, "f(user=7)"),
        ({"unique": []}, "f()"),
        ({"unique": lambda reason: reason}, 'f("name")'),
        ({"unique": lambda user, **_: user}, "f(7)"),
        ({"unique": lambda *args, **_: args}, 'f([7,"name"])'),
        ({"unique": lambda: None, "debounce": 1}, None),
        ({"unique": False}, None),
    ],
)
def test_equal_calls_have_one_key(options: dict[str, Any], key: str | None) -> None:
    made = task(**options)
    for spec in (made.spec(7), made.spec(user=7), made.spec(7, "name", tags=None)):
        assert spec.unique == key
        spec.command()


def test_order_does_not_count_and_long_or_hidden_arguments_are_hashed() -> None:
    made = task(unique=True)
    assert made.spec({"a": 1, "b": 2}).unique == made.spec({"b": 2, "a": 1}).unique
    assert '["a","b","c"]' in made.spec(1, tags={"c", "b", "a"}).unique
    assert made.spec("é" * 999).command().terms != made.spec("é" * 998).command().terms
    assert "secret" not in made.options(hide_args=True).spec("secret").unique


def test_options_give_values_and_take_keys_away() -> None:
    made = task(unique="user", debounce=5, lane="user", lane_concurrency=1)
    assert made.spec(UUID(int=1)).lane == str(UUID(int=1))
    assert "lane" not in made.spec(None).command().terms
    spec = made.options(unique="user", lane="user").spec(7)
    assert (spec.unique, spec.debounce, spec.lane, spec.lane_concurrency) == ("user", 5, "user", 1)
    assert made.options(unique=None, lane=None).spec(7) == task().spec(7)
    with pytest.raises(TypeError, match=r"lane: .* not a list"):
        made.spec([7])


@pytest.mark.parametrize(
    "options",
    [
        *({"unique": wrong} for wrong in (["usr"], "usr", 5)),
        *({"lane": wrong} for wrong in ("usr", True, ["user"])),
        *({"batch": wrong} for wrong in (0, True, 10)),
        {"on_conflict": "drop"},
        {"debounce_max": 1, "debounce": 2},
        {"lane_concurrency": 0},
        {"limits": ["two words"]},
        {"soft_timeout": 5, "timeout": 5},
        {"batch_wait": 1},
    ],
    ids=str,
)
def test_a_wrong_option_is_named_where_the_task_is_defined(options: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        task(**options)
