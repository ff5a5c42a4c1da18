"""Arguments as people read them: the call, as far as there is room."""

import json

import msgpack
import pytest

from taskq.client.display.shown_arguments import ARGS_LENGTH_MAX, shown_arguments

CALL = {"args": ["Ann", 2, None], "kwargs": {"times": 2}}
MSGPACK = {"content-type": "application/msgpack"}
BYTES = {"content-type": "application/octet-stream"}


@pytest.mark.parametrize(
    ("payload", "headers", "text"),
    [
        (b"", {}, ""),
        (json.dumps(CALL).encode(), {}, "'Ann', 2, None, times=2"),
        (msgpack.packb({"args": [b"x"]}), MSGPACK, "b'x'"),
        (b"to: ann", BYTES, "to: ann"),
        (b"to: ann", {}, "to: ann"),
        (b"\xff\x00", BYTES, r"b'\xff\x00'"),
        (b"[1]", {}, "[1]"),
        (b'{"args": 1}', {}, '{"args": 1}'),
        (b'{"other": 1}', {}, '{"other": 1}'),
    ],
)
def test_what_is_shown(payload: bytes, headers: dict[str, str], text: str) -> None:
    assert shown_arguments(payload, len(payload), headers) == text


def test_long_arguments_are_cut() -> None:
    payload = json.dumps({"args": ["x" * 2_000]}).encode()
    text = shown_arguments(payload, len(payload), {})
    assert text == "'" + "x" * (ARGS_LENGTH_MAX - 4) + "..."


def test_the_beginning_of_a_long_payload_is_shown_as_it_is() -> None:
    payload = json.dumps({"args": ["\N{EURO SIGN}" * 20]}, ensure_ascii=False).encode()
    for size in range(12, 20):
        text = shown_arguments(payload[:size], len(payload), {})
        assert text.startswith('{"args": ["')
        assert text.endswith("...")
        assert "\\" not in text


def envelope(positional: str, named: str) -> bytes:
    headers = {"task": "pay", "argsrepr": positional, "kwargsrepr": named, "origin": "host"}
    return json.dumps({"headers": headers}).encode() + b"\n\x80body"


@pytest.mark.parametrize(
    ("positional", "named", "text"),
    [
        ("()", "{}", ""),
        ("(4711,)", "{'who': 'Müller'}", "4711, who='Müller'"),
        ("[(1,), [2]]", "{}", "(1,), [2]"),
        ("()", "{'a': {'b': 1}, 'c': [{}]}", "a={'b': 1}, c=[{}]"),
        ("()", r"{'a': '}\'b\': ', 'c': 1}", r"a='}\'b\': ', c=1"),
        ("<secret>", "<secret>", "<secret>, <secret>"),
    ],
)
def test_a_celery_task_is_shown_as_its_call(positional: str, named: str, text: str) -> None:
    payload = envelope(positional, named)
    assert shown_arguments(payload, len(payload), {"celery-id": "7"}) == text


def test_a_celery_task_may_be_cut_anywhere() -> None:
    payload = envelope("('\N{SLICE OF PIZZA}\"',)", "{'n': 1}")
    for size in range(payload.index(b"("), len(payload)):
        text = shown_arguments(payload[:size], len(payload), {"celery-id": "7"})
        assert text.endswith("...") or text == "'\N{SLICE OF PIZZA}\"', n=1"
        assert (b"headers" in text.encode(), "\\" in text) == (False, False)
