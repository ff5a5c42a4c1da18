"""Tests that a data folder can move between the two builds of LevelDB.

This needs two Python environments, so only `make test-leveldb` collects this file. That target
passes the second environment in OTHER_PYTHON.
"""

import os
import random
import sys
from pathlib import Path

from chaos.live.node import LiveNode
from taskq import Client
from tests.nodes import bring_up


def test_a_folder_moves_both_ways_after_a_stop_and_after_a_crash(tmp_path: Path) -> None:
    our_python = sys.executable
    other_python = os.environ["OTHER_PYTHON"]
    payloads = {}
    has_fork = []
    with LiveNode(tmp_path) as node:
        # A start turns write-ahead files into tables, so each build reads both kinds of the other.
        turns = (
            (our_python, node.terminate),
            (other_python, node.terminate),
            (our_python, node.kill),
            (other_python, node.kill),
        )
        for python, end in turns:
            node.program[0] = python
            bring_up(node)
            has_fork.append("plyvel_next" in Path(f"/proc/{node.pid}/maps").read_text())
            with Client(node.url) as client:
                for _ in range(40):
                    payload = random.randbytes(4000)  # a status shows up to 4 KiB
                    payloads[client.submit("move", payload).id] = payload
            end()
        assert has_fork[0] != has_fork[1]
        assert len({table.parent for table in node.folder.rglob("*.ldb")}) == 2
        node.program[0] = our_python
        bring_up(node)
        with Client(node.url) as client:
            assert {id_: client.status(id_).payload for id_ in payloads} == payloads
