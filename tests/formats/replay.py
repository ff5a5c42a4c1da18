"""Applies logs to a version's state machine, and records their effects.

    python -m tests.formats.replay < LOGS > EFFECTS

Run it with the packages of a release on the path. LOGS has one msgpack array of entries for each
log. EFFECTS gets one byte string for each log: a packed array of what `Node.apply` returned.
"""

import gc
import sys
from pathlib import Path

import msgpack

import taskq
from tests.formats.observed import Observed


class Node(Observed):
    """Also observes the bytes that enter the digest without being written."""

    def apply(self, entry):
        compared = []
        self.view.compare = compared.extend
        return super().apply(entry) | {"compared": compared}


def main():
    assert Path(taskq.__file__).parents[1] != Path(__file__).parents[2], "run it on a release"
    gc.set_threshold(100_000)  # The recorded effects have no cycles, and take long to scan.
    for entries in msgpack.Unpacker(sys.stdin.buffer):
        node = Node()
        effects = [node.apply(entry) for entry in entries]
        msgpack.pack(msgpack.packb(effects), sys.stdout.buffer)


if __name__ == "__main__":
    main()
