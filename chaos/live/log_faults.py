"""A fault that lets a node's log pipe fill up, as if its log driver hung.

The node must still start, serve requests and vote.
"""

import asyncio
import fcntl
import os
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from chaos.live.ground import FOLDER, HERE
from chaos.live.nemesis import ALL, FOLLOWER, LEADER, Nemesis, Scene

NEEDS = frozenset({FOLDER, HERE})
UNREAD_SECS = (1.0, 6.0)
READ_SIZE = 65_536


class UnreadLog:
    """A pipe that takes nothing: `writer` is for a node. `read_on` reads what comes, into `log`,
    until the node ends."""

    def __init__(self, log: Path) -> None:
        self._log = log
        self._reader, self.writer = os.pipe()
        self._filled = fcntl.fcntl(self.writer, fcntl.F_GETPIPE_SZ)
        os.write(self.writer, bytes(self._filled))

    def close_writer(self) -> None:
        """Only the node has it from now on."""
        os.close(self.writer)

    def read_on(self) -> None:
        """Returns when nobody can write any more."""
        while self._filled:
            self._filled -= len(os.read(self._reader, self._filled))
        with self._log.open("ab", buffering=0) as log:
            while data := os.read(self._reader, READ_SIZE):
                log.write(data)
        os.close(self._reader)


@asynccontextmanager
async def unread(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """The members are started again, one after the other, the leader last, with logs that nobody
    reads; they are read again from the end on."""
    cluster, logs = scene.cluster, []
    leader = await cluster.leader()
    try:
        for name in sorted(names, key=lambda name: name == leader):
            node = cluster.nodes[name]
            await asyncio.to_thread(node.terminate)
            log = UnreadLog(node.log)
            logs.append(log)
            node.output = log.writer
            try:
                node.spawn()
            finally:
                node.output = None
                log.close_writer()
            await scene.whole()
        yield
    finally:
        for log in logs:
            threading.Thread(target=log.read_on, name="log of a node", daemon=True).start()


UNREAD = Nemesis(
    "unread log", unread, (LEADER, FOLLOWER, ALL), NEEDS, lasts_secs=UNREAD_SECS, planned=True
)

LOG_FAULTS = (UNREAD,)
