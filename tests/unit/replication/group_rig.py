"""Runs a group of nodes with real replication code, virtual time and in-memory disks.

The test controls each connection, and decides when disk writes finish:

    group.elect("n1")   group.hold("n1", "n2")   group.deliver("n1", "n2")   group.cut("n1", "n2")
    group.slow.add("n2")   group.crash("n3")   group.tick(0.3)   group.flow()

On one connection, messages arrive once and in order (rule A13 in `cluster/DESIGN.md`). Messages on
different connections can arrive in any order.
"""

from collections import Counter, deque
from collections.abc import Iterable
from itertools import permutations
from typing import Any

from cluster.replication.raft.messages import Append, Message, decode, encode
from cluster.replication.raft.raft import LEADER
from tests.unit.replication.disk import Disk
from tests.unit.replication.rig import Loop, Rig, commands_in, spelled

# The number of entries below the commit index that are checked after every step.
RECENT = 8

Link = tuple[str, str]  # sender, receiver


class Group:
    """Nodes n1, n2 and so on, and the connections between them."""

    def __init__(self, count: int = 3, *, disks: dict[str, Disk] | None = None) -> None:
        self.loop = Loop()
        self.ids = [f"n{number}" for number in range(1, count + 1)]
        # The messages that are in transit on each connection.
        self.queues: dict[Link, deque[bytes]] = {
            link: deque() for link in permutations(self.ids, 2)
        }
        self.held: set[Link] = set()  # connections whose messages wait for the test
        self.down: set[str] = set()  # nodes that have crashed
        self.closed: set[Link] = set()  # connections that are broken
        self.ghosts: set[str] = set()  # nodes that the test speaks for
        self.slow: set[str] = set()  # nodes whose writes finish only when the test says so
        self.doomed: set[str] = set()  # nodes that the test expects to stop
        # How often each entry was sent, by receiver, term and index.
        self.sent: Counter[tuple[str, int, int]] = Counter()
        # Every message that was sent, after its sender and its receiver.
        self.told: list[tuple[str, str, Message]] = []
        # The term and the command at each index that any node has committed.
        self.committed: dict[int, tuple[int, bytes]] = {}
        self.nodes: dict[str, Rig] = {}
        for node_id in self.ids:
            self.nodes[node_id] = Rig(
                None if disks is None else disks.get(node_id),
                loop=self.loop,
                node_id=node_id,
                others=tuple(other for other in self.ids if other != node_id),
                transmit=lambda to, data, sender=node_id: self._transmit(sender, to, data),  # type: ignore[misc]
            )
        for sender, receiver in self.queues:
            self.nodes[receiver].driver.note_disk(sender, self.nodes[sender].disk.id)
            self.nodes[sender].consensus.link_up(receiver)
        for node in self.nodes.values():
            node.driver.start()

    def __getitem__(self, node_id: str) -> Rig:
        return self.nodes[node_id]

    def close(self) -> None:
        """Stops all nodes, and closes the loop."""
        for node_id in self.ids:
            self._end(node_id)
        self.loop.settle()
        self.loop.close()

    # --- the network ------------------------------------------------------------------------------

    def _transmit(self, sender: str, receiver: str, data: bytes) -> bool:
        if (sender, receiver) in self.closed or sender in self.down or receiver in self.down:
            return False
        message = decode(data)
        self.told.append((sender, receiver, message))
        if isinstance(message, Append):
            for offset, (term, _) in enumerate(message.entries):
                self.sent[receiver, term, message.prev_index + 1 + offset] += 1
        self.queues[sender, receiver].append(bytes(data))
        return True

    def hold(self, sender: str, receiver: str, *, back: bool = False) -> None:
        """Holds the messages on a connection until `deliver`, `drop` or `let_go`.

        With `back`, it also holds those in the opposite direction.
        """
        self.held.add((sender, receiver))
        if back:
            self.held.add((receiver, sender))

    def isolate(self, node_id: str) -> None:
        """Holds all messages to and from a node, like a partition that no node has noticed."""
        self.held |= {link for link in self.queues if node_id in link}

    def rejoin(self, node_id: str, *, lost: bool = True) -> None:
        """Ends a node's partition.

        With `lost`, its connections are replaced and the held messages are lost. Otherwise, they
        are delivered.
        """
        held_links = [link for link in sorted(self.held) if node_id in link]
        for link in held_links:
            self.held.discard(link)
            if lost:
                self.cut(*link)
                self.connect(*link)

    def let_go(self, sender: str, receiver: str) -> None:
        """Stops holding a connection. The held messages arrive first."""
        self.held.discard((sender, receiver))

    def waiting(self, sender: str, receiver: str) -> list[Message]:
        """Returns the messages that are in transit on a connection."""
        return [decode(data) for data in self.queues[sender, receiver]]

    def deliver(self, sender: str, receiver: str, count: int = 1) -> None:
        """Delivers the oldest `count` messages on a connection."""
        for _ in range(count):
            self.nodes[receiver].driver.receive(sender, self.queues[sender, receiver].popleft())
        self.loop.settle()

    def drop(self, sender: str, receiver: str) -> None:
        """Discards the messages in transit on a connection, without either node noticing.

        A real connection that loses messages eventually breaks; `cut` simulates that.
        """
        self.queues[sender, receiver].clear()

    def say(self, sender: str, receiver: str, message: Message) -> None:
        """Delivers a message that the test has made up."""
        self.nodes[receiver].driver.receive(sender, encode(message))
        self.loop.settle()

    def cut(self, sender: str, receiver: str) -> None:
        """Breaks the connection from `sender` to `receiver`. Both nodes notice."""
        self.queues[sender, receiver].clear()
        self.closed.add((sender, receiver))
        if sender not in self.down:
            self.nodes[sender].consensus.link_down(receiver)
            self.nodes[sender].driver.wake()
        if receiver not in self.down:
            self.nodes[receiver].consensus.silence(sender)
            self.nodes[receiver].driver.wake()

    def connect(self, sender: str, receiver: str) -> None:
        """Opens a new connection from `sender` to `receiver`, unless either is down."""
        if sender in self.down or receiver in self.down:
            return
        self.closed.discard((sender, receiver))
        self.nodes[receiver].consensus.silence(sender)  # This ends the older connection.
        self.nodes[receiver].driver.note_disk(sender, self.nodes[sender].disk.id)
        self.nodes[sender].consensus.link_up(receiver)
        self.nodes[sender].driver.wake()

    def crash(self, node_id: str, *, noticed: bool = True) -> None:
        """Kills a node, and its unfinished writes. With `noticed`, its connections break."""
        self._end(node_id)
        self.down.add(node_id)
        for link in self.queues:
            if node_id in link and noticed:
                self.cut(*link)
        self.loop.settle()

    def speak_for(self, *node_ids: str) -> None:
        """Stops these nodes without breaking their connections, so the test can speak for them."""
        for node_id in node_ids:
            self.isolate(node_id)
            self._end(node_id)
            self.ghosts.add(node_id)

    def _end(self, node_id: str) -> None:
        driver = self.nodes[node_id].driver
        driver._timer.stop()
        driver.stopped = True

    def restart(self, node_id: str) -> Rig:
        """Starts a crashed node again on the same disk, and reconnects it."""
        node = self.nodes[node_id]
        node.open()
        self.down.discard(node_id)
        for link in self.queues:
            if node_id in link:
                self.cut(*link)
                self.connect(*link)
        node.driver.start()
        self.loop.settle()
        return node

    # --- time -------------------------------------------------------------------------------------

    def step(self) -> bool:
        """Advances the group by one step, and returns whether anything happened.

        It delivers one message on each connection that is not held. It also finishes one write to
        the log and one to the state of each node that is not slow.
        """
        self.loop.settle()
        moved = False
        for sender, receiver in sorted(self.queues):
            if self.queues[sender, receiver] and (sender, receiver) not in self.held:
                self.deliver(sender, receiver)
                moved = True
        for node_id, node in self.nodes.items():
            if node_id not in self.slow | self.down | self.ghosts:
                moved |= node.log.finish()
                moved |= node.state.finish()
        self.check()
        return moved

    def flow(self, limit: int = 2000) -> None:
        """Repeats `step` until nothing more happens. Time does not advance."""
        for _ in range(limit):
            if not self.step():
                return
        raise AssertionError("the group never comes to rest")

    def tick(self, secs: float, *, steps: int = 1) -> None:
        """Advances time in `steps` equal parts, and calls `flow` after each."""
        for _ in range(steps):
            self.loop.now += secs / steps
            for node in self.nodes.values():
                node.wall_secs += secs / steps
            self.flow()

    # --- leadership -------------------------------------------------------------------------------

    def ask(self, node_id: str) -> None:
        """Makes the node's election timer expire now."""
        node = self.nodes[node_id]
        node.consensus.elections.deadline = self.loop.now
        node.driver.wake()
        self.loop.settle()

    def elect(self, node_id: str) -> Rig:
        """Lets the group come to rest, and has this node win an election. Returns the node."""
        node = self.nodes[node_id]
        self.flow()
        self.ask(node_id)
        self.flow()
        assert node.raft.is_leader, f"{node_id} was not elected"
        return node

    def campaigns(self, node_id: str) -> None:
        """Makes the node a candidate, without a pre-vote."""
        self.nodes[node_id].consensus.elections.campaign()
        self.nodes[node_id].driver.wake()
        self.loop.settle()

    def leaders(self) -> list[str]:
        """Returns the running nodes that claim to lead, in the newest term that has any."""
        running = [self.nodes[node_id] for node_id in self.ids if node_id not in self.down]
        leading = [node for node in running if node.raft.role == LEADER]
        newest = max((node.raft.term for node in leading), default=0)
        return [node.node_id for node in leading if node.raft.term == newest]

    def submit(self, node_id: str, tags: Iterable[int]) -> None:
        """Submits a task for each tag. Each gets its own entry, unless the node's disk is slow."""
        for tag in tags:
            self.nodes[node_id].submit(tag)
            self.flow()

    # --- the account ------------------------------------------------------------------------------

    def entries(self, node_id: str) -> list[tuple[int, int, bytes]]:
        """Returns the index, term and command of each entry in a node's log, flushed or not."""
        journal = self.nodes[node_id].journal
        entries = journal.entries(journal.first_index, len(journal))
        return [(index, term, command) for command, index, term in entries]

    def stored(self, node_id: str) -> list[Any]:
        """Returns the tags of the commands in a node's log on disk, whoever proposed them."""
        tags = {key: tag for node in self.nodes.values() for key, tag in node.tags.items()}
        stored_tags = []
        for _, _, entry in self.nodes[node_id].disk.entries():
            stored_tags += [tags.get(spelled(command)) for command in commands_in(entry)]
        return stored_tags

    def accepted(self) -> set[Any]:
        """Returns the tags that any node has answered, and not refused."""
        return {tag for node in self.nodes.values() for tag in node.accepted()}

    def repeats(self) -> dict[tuple[str, int, int], int]:
        """Returns the part of `sent` for the entries that were sent to a node more than once."""
        return {key: count for key, count in self.sent.items() if count > 1}

    def check(self) -> None:
        """Asserts Raft's safety properties (figure 3 of the paper).

        A term has at most one leader, and all nodes commit the same entry at each index.
        """
        leaders: dict[int, str] = {}
        for node_id in self.ids:
            if node_id in self.down | self.ghosts:
                continue
            node = self.nodes[node_id]
            if node.failures:
                assert node_id in self.doomed, f"{node_id} failed: {node.failures}"
                continue
            if node.raft.role == LEADER:
                other = leaders.setdefault(node.raft.term, node_id)
                assert other == node_id, f"{other} and {node_id} lead term {node.raft.term}"
            self._check_committed(node_id, node)

    def _check_committed(self, node_id: str, node: Rig) -> None:
        journal = node.journal
        last = min(node.raft.commit_index, node.journal.last_index)
        first = max(journal.first_index, last - RECENT)  # Earlier steps have checked the rest.
        for command, index, term in journal.entries(first, last - first + 1):
            known = self.committed.setdefault(index, (term, command))
            assert known == (term, command), f"{node_id} committed another entry {index}"


def refusals(node: Rig) -> dict[Any, Any]:
    """Returns the refusal for each tag that the node has refused."""
    accepted = node.accepted()
    return {tag: value for tag, value in node.answers.items() if tag not in accepted}
