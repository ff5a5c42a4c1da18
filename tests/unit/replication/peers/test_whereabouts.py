"""Guesses of where the other nodes are, and the last answers of a name server."""

import asyncio
import socket
from pathlib import Path

import pytest

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.names import Names, Place
from cluster.replication.peers.whereabouts import Whereabouts, decode_table

INVALID = [
    *(b"", b"\xff", b"[]", b"[" * 9999, b'{"a": 1}', b'{"a": {}}', b'{"a": [[1, 1]]}'),
    *(b'{"a": [["name", 1]]}', b'{"a": [["::1", 65536]]}', b'{"a": [["::1"]]}'),
]


@pytest.mark.parametrize("data", INVALID, ids=range(len(INVALID)))
def test_an_invalid_table_is_refused_on_the_wire_and_ignored_in_the_file(
    data: bytes, tmp_path: Path
) -> None:
    with pytest.raises(FrameError):
        decode_table(data)
    (tmp_path / "kept").write_bytes(data)
    assert Whereabouts(tmp_path / "kept").of("a") == []


def test_a_node_behind_a_proxy_is_known_by_both_addresses() -> None:
    known = Whereabouts(None)
    known.connected("a", "::ffff:127.0.0.6")
    known.told("a", {"a": [("10.0.0.1", 7)], "b": [("10.0.0.2", 7)]})
    assert known.of("a") == [("127.0.0.6", 0), ("10.0.0.1", 7)]
    assert known.of("b") == [("10.0.0.2", 7)]
    assert list(known.first_hand("ab")) == ["a"], "hearsay is not passed on"
    known.silenced("a")
    assert (len(known.of("a")), known.of("b")) == (2, [])


async def test_the_last_answer_is_used_while_the_name_server_is_slow_or_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("taskq.client.network.names.SLOW_SECONDS", 0.01)
    answers: asyncio.Queue[int] = asyncio.Queue()

    async def resolve(_host: str, _port: int) -> list[Place]:
        number = await answers.get()
        if number in (socket.EAI_AGAIN, socket.EAI_NONAME):
            raise socket.gaierror(number, "failed")
        return [(number, ())]

    names = Names(resolve)
    for given, used in ((100, 100), (None, 100), (200, 200), (socket.EAI_AGAIN, 200)):
        if given is not None:
            answers.put_nowait(given)
        assert await names.places("a", 1) == [(used, ())]
    answers.put_nowait(socket.EAI_NONAME)
    with pytest.raises(socket.gaierror):
        await names.places("a", 1)
