"""The payload convention, and what becomes of what a function returns or raises."""

import asyncio
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import taskq
from taskq.functions import function as module
from taskq.functions.function import (
    Ended,
    PayloadError,
    arguments,
    raw,
    run,
    run_coroutine,
)
from taskq.functions.hooks.around import is_coroutine


def both(*args: Any, **kwargs: Any) -> list[Any]:
    return [list(args), kwargs]


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@given(st.lists(json_values, max_size=3), st.dictionaries(st.text(), json_values, max_size=3))
def test_arguments_travel_as_json(args: list[Any], kwargs: dict[str, Any]) -> None:
    payload = json.dumps({"args": args, "kwargs": kwargs}).encode()
    ended = run(both, payload, {"content-type": "application/json"})
    assert json.loads(ended.result or b"") == [args, kwargs]


@pytest.mark.parametrize("payload", [b"", b"{}", b'{"args": []}', b'{"kwargs": {}}'])
def test_what_is_missing_is_empty(payload: bytes) -> None:
    assert arguments(both, payload, {}) == ([], {})


@pytest.mark.parametrize(
    ("payload", "headers", "text"),
    [
        (b"not json", {}, "not JSON"),
        (b"\xff\xfe", {}, "not JSON"),
        (b"[1]", {}, 'must be {"args"'),
        (b'{"arguments": [1]}', {}, 'must be {"args"'),
        (b'{"args": {"a": 1}}', {}, '"args" must be a list'),
        (b'{"kwargs": [1]}', {}, '"kwargs" an object'),
        (b"{}", {"content-type": "text/plain"}, "The payload is text/plain"),
    ],
)
def test_payload_outside_the_convention_is_not_retried(
    payload: bytes, headers: dict[str, str], text: str
) -> None:
    with pytest.raises(PayloadError, match=text):
        arguments(both, payload, headers)
    ended = run(both, payload, headers)
    assert (ended.ok, ended.retry) == (False, False)
    assert text in ended.error


def test_content_type_may_carry_parameters() -> None:
    headers = {"content-type": "Application/JSON; charset=utf-8"}
    assert arguments(both, b'{"args": [1]}', headers) == ([1], {})


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        ({1: 1, "1": 2}, "<dict>"),
        ([1, object()], [1, "<object>"]),
        ({"mean": float("nan")}, {"mean": "nan"}),
        ("\ud800", "<str>"),
    ],
    ids=range(4),
)
def test_result_that_is_no_json_is_stored_with_stand_ins(value: object, stored: object) -> None:
    ended = run(lambda: value, b"", {})
    assert ended.ok
    assert json.loads(ended.result) == stored


def test_no_result_is_null() -> None:
    assert run(lambda: None, b"", {}) == Ended(True, b"null")


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (b"x", Ended(True, b"x")),
        (bytearray(b"x"), Ended(True, b"x")),
        (memoryview(b"x"), Ended(True, b"x")),
        (None, Ended(True, None)),
        ("x", Ended(True, b"x")),
        (1, Ended(False, None, "A raw function must return bytes or None, not int.")),
    ],
)
def test_raw_function_gets_the_payload_untouched(value: Any, expected: Ended) -> None:
    got = []

    @raw
    def function(payload: bytes) -> Any:
        got.append(payload)
        return value

    assert run(function, b"\xff{", {"content-type": "image/png"}) == expected
    assert got == [b"\xff{"]


def test_result_too_large_for_a_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RESULT_SIZE_MAX", 10)
    ended = run(lambda: "x" * 9, b"", {})
    assert (ended.ok, ended.retry) == (False, False)
    assert "11 bytes" in ended.error
    assert run(lambda: "x" * 8, b"", {}).ok


def test_wrong_arguments_show_as_the_type_error() -> None:
    def one(a: int) -> int:
        return a

    ended = run(one, b'{"args": [1, 2]}', {})
    assert "TypeError" in ended.error
    assert "takes 1 positional argument but 2 were given" in ended.error


def test_a_function_can_say_that_no_retry_helps() -> None:
    class Refused(taskq.NoRetry):
        pass

    def refuse() -> None:
        raise Refused("no such card")

    ended = run(refuse, b"", {})
    assert (ended.ok, ended.retry) == (False, False)
    assert "Refused: no such card\n" in ended.error


@pytest.mark.parametrize(
    "error",
    [
        KeyboardInterrupt(),
        SystemExit(3),
        GeneratorExit(),
        asyncio.CancelledError(),
        type("Odd", (BaseException,), {})("odd"),
    ],
    ids=repr,
)
async def test_whatever_a_function_raises_is_a_failure(error: BaseException) -> None:
    def function() -> None:
        raise error

    async def coroutine() -> None:
        raise error

    for ended in (run(function, b"", {}), await run_coroutine(coroutine, b"", {})):
        assert (ended.ok, ended.retry) == (False, True)
        assert type(error).__name__ in ended.error.split("\n")[0]


def test_coroutine_functions_are_seen() -> None:
    class Callable:
        async def __call__(self) -> None:
            """Called like a function."""

    async def function() -> None:
        """Awaited."""

    assert is_coroutine(function)
    assert is_coroutine(Callable())
    assert not is_coroutine(json.dumps)
