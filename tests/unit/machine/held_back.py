"""Simulates nodes that delay writing new tasks' records, and that flush at different times."""

from cluster.replication.state.overlay import Overlay
from taskq.machine.machine import Machine
from tests.unit.replication.disk import Disk, MemoryState


class Node:
    def __init__(self):
        self.disk = Disk()
        self.store = MemoryState(self.disk)
        self.start()

    def start(self):
        self.overlay = Overlay(self.store)
        self.machine = Machine(self.overlay)
        self.overlay.take_digest()

    def apply(self, entry):
        """The replies, and the digest of the writes."""
        replies = [self.machine.reply(one) for one in self.machine.apply(entry).results]
        return replies, self.overlay.take_digest()

    def written(self):
        """Writes the state, and returns what the disk has."""
        for key, value in self.overlay.begin_write().items():
            if value is None:
                self.disk.state.delete(key)
            else:
                self.disk.state.put(key, value)
        self.overlay.end_write()
        return self.disk.state.values


class HeldBack:
    """One node never writes, one does after every third entry, one then starts anew as well."""

    def __init__(self):
        self.nodes = [Node(), Node(), Node()]
        self.count = 0

    def follow(self, entry, replies, values):
        """`replies`, `values`: those of a machine that holds nothing back."""
        first, *others = [node.apply(entry) for node in self.nodes]
        assert first[0] == replies
        assert others == [first, first]
        self.count += 1
        if self.count % 3 == 0:
            assert self.nodes[1].written() == self.nodes[2].written() == values
            self.nodes[2].start()
