"""A long text is read window by window, and comes out as if it had been read at once."""

import base64
import gzip
import json
import random
import tracemalloc
import zlib
from collections import deque
from typing import Any

import msgpack
import pytest

from cluster.gateway.rest import json_text
from cluster.gateway.rest.contents import write_content
from cluster.gateway.rest.json_text import (
    DEPTH_MAX,
    JsonParser,
    TooLarge,
    read_json,
    text_of,
    write_json,
)
from cluster.gateway.rest.requests import inflated
from taskq.primitives.slices import finish

TEXTS = ("", "a", "é,😀", '",]}', "\\", "\\u0041\n", "😀\\" * 40, "x" * 150)
LEAVES = (None, True, False, 0, -12, 1.5e300, 10**25, *TEXTS)
MSGPACK = {"content-type": "application/msgpack"}


def content(data: bytes) -> bytes:
    return finish(JsonParser(text_of([data], "utf-8")).content())


def document(data: bytes) -> Any:
    return finish(JsonParser(text_of([data], "utf-8")).document({"payload"}))


def value_of(chance: random.Random, depth: int) -> Any:
    if not depth or chance.random() < 0.2:
        return chance.choice(LEAVES)
    members = [value_of(chance, depth - 1) for _ in range(chance.randrange(6))]
    named = {f"{chance.choice(TEXTS)}{at}": one for at, one in enumerate(members)}
    return chance.choice((members, named))


def outcome(read: Any, data: bytes) -> Any:
    try:
        return read(data)
    except ValueError:
        return ValueError


@pytest.mark.lengthy
@pytest.mark.parametrize("window", [40, 67])
def test_windows_change_nothing(monkeypatch: pytest.MonkeyPatch, window: int) -> None:
    monkeypatch.setattr(json_text, "WINDOW_SIZE", window)
    chance = random.Random(window)

    def reader(data: bytes) -> JsonParser:
        size = chance.randrange(1, 2 * window)
        return JsonParser(
            text_of([data[at : at + size] for at in range(0, len(data), size)], "utf-8")
        )

    for _ in range(150):
        indent, is_ascii = chance.choice((None, 1)), chance.random() < 0.5
        text = json.dumps(value_of(chance, 3), indent=indent, ensure_ascii=is_ascii).encode()
        at = chance.randrange(len(text))
        damage = chance.choice((b"", b",", b'"', b"]", b"}", b"\\", b"0", b"\xff", b"\\ud800"))
        for data in (text, text[:at], text[:at] + damage + text[at + chance.randrange(2) :]):
            whole = outcome(read_json, data)
            assert outcome(lambda one: finish(reader(one).document(())), data) == whole, data
            written = whole if whole is ValueError else write_json(whole)
            assert outcome(lambda one: finish(reader(one).content()), data) == written, data


@pytest.mark.parametrize("flaw", [b"NaN", b"1e999", b'"\\udc00"', b'{"a":1,"a":1}', b"9" * 9000])
def test_a_flaw_far_inside_is_found(flaw: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011  # each has its own text
        content(b"[" + b"1," * 9000 + flaw + b",1" * 9000 + b"]")


def test_a_name_twice_is_found_across_windows() -> None:
    names = b"".join(b'"%d":0,' % number for number in range(3000))
    with pytest.raises(ValueError, match="same name twice"):
        content(b"{" + names + b'"7":0,"end":0}')


@pytest.mark.parametrize("filling", [b"", b" " * 100])
def test_the_depth_is_that_of_the_payload(filling: bytes) -> None:
    def nested(depth: int) -> bytes:
        return b'{"tasks":[{"payload":' + (b"[" + filling) * depth + b"]" * depth + b"}]}"

    assert document(nested(DEPTH_MAX))["tasks"][0]["payload"].count(b"[") == DEPTH_MAX
    for depth in (DEPTH_MAX + 1, 20_000):
        with pytest.raises(ValueError, match="nested more than"):
            document(nested(depth))


@pytest.mark.parametrize("depth", [DEPTH_MAX + 2, 5_000])
def test_what_another_client_stored_too_deep_comes_as_bytes(depth: int) -> None:
    for data, headers in ((b"[" * depth + b"]" * depth, {}), (b"\x91" * depth + b"\x01", MSGPACK)):
        shown = write_content("result", data, headers, as_bytes=False)
        assert shown == {"result_base64": base64.b64encode(data).decode()}


def test_msgpack_is_shown_as_json_if_that_can_carry_it() -> None:
    value = {"args": [1, -2.5, "é", None, True, {}, list(range(20))], "kwargs": {"a": []}}
    assert write_content("v", msgpack.packb(value), MSGPACK, as_bytes=False) == {"v": value}
    for data in (*map(msgpack.packb, ({1: 2}, [b""], float("inf"))), b"\x92\x01", b"\x01\x01"):
        assert "v_base64" in write_content("v", data, MSGPACK, as_bytes=False)


def test_long_base64() -> None:
    data = random.Random(1).randbytes(20_000)
    text = base64.b64encode(data)
    assert document(b'{"payload_base64":"%b"}' % text) == {"payload_base64": data}
    with pytest.raises(ValueError, match="payload_base64: must be base64"):
        document(b'{"payload_base64":"%b"}' % (text * 2))


def test_a_payload_of_many_values_takes_little_more_than_its_text() -> None:
    data = b"[" + b"[[]]," * 40_000 + b"1]"
    tracemalloc.start()
    try:
        assert content(data) == data
        assert tracemalloc.get_traced_memory()[1] < 4 * len(data)
    finally:
        tracemalloc.stop()


def test_values_outside_of_payloads_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_text, "VALUE_COUNT_MAX", 1000)
    many = b"[" + b"[]," * 1000 + b"1]"
    assert document(b'{"payload":%b}' % many) == {"payload": many}
    with pytest.raises(TooLarge):
        document(b'{"limits":%b}' % many)


def test_compressed_bodies() -> None:
    def unpacked(data: bytes) -> bytes:
        return b"".join(finish(inflated(deque([data[:7], data[7:]]), sizes.append)))

    sizes: list[int] = []
    data = bytes(300_000) + random.Random(1).randbytes(20_000)
    assert unpacked(zlib.compress(data)) == data
    assert sizes[-1] == len(data)
    assert max(map(int.__sub__, sizes[1:], sizes, strict=False)) <= 32 * 1024
    assert unpacked(gzip.compress(data) + gzip.compress(b"!")) == data + b"!"
    for broken in (gzip.compress(data)[:-1], gzip.compress(data) + b"junk", b"{}"):
        with pytest.raises(ValueError, match="compressed"):
            unpacked(broken)
