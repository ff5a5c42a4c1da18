"""The state of one random log: its machine, its clocks, and the tasks that commands can name.

Releases from 0.2.0 on import the modules of this folder. So a module may import only names that
exist at the feature level from which `random_log.py` uses it.
"""

import random
from collections import Counter

from taskq.errors import ErrorCode, Refusal
from taskq.results import BatchReply, Claimed
from tests.formats.replay import Node

try:
    from taskq.machine.records.entry import encode_entry
except ImportError:  # version 0.2.0
    from taskq.machine.entry import encode_entry

FIRST_WALL_MS = 1_800_000_000_000
# Few names, so that commands meet each other's tasks. A repeated name is picked more often.
QUEUES = ("q", "q", "q", "r", "s")
TASK_NAMES = ("m", "m", "n")
LIMITS = ("x", "y", "z")
STEP_NAMES = ("a", "a/1", "a/2", "b", "c", "d")
WORKERS = [bytes([letter]) * 16 for letter in b"uvw"]
UNKNOWN_ID = bytes(16)
# A run is a task's id and the token of its lease.
UNKNOWN_RUN = (UNKNOWN_ID, 1)
# Nodes recognize an encrypted value by its mark and key id, and by its minimum length.
ENCRYPTED_VALUE = b"\xc1tq1" + b"1a2b3c4d" + bytes(60)


class Scene:
    """A machine that has applied the entries so far, and what its replies have revealed."""

    def __init__(self, seed):
        self.seed = seed
        self.random = random.Random(seed)
        self.node = Node()
        self.level = 1
        self.elapsed_ms = 0
        self.wall_offset_ms = FIRST_WALL_MS
        # Each entry, with what `Node.apply` returned for it.
        self.entries = []
        # Every command that was applied, and those that were not refused.
        self.sent = []
        self.accepted = []
        # How often each outcome occurred, such as "Enqueue QUEUE_FULL" or "Enqueue joined".
        self.outcomes = Counter()

        self.task_ids = [UNKNOWN_ID]
        self.workflow_ids = [UNKNOWN_ID]
        # Runs that were claimed, and those for which an outcome was sent.
        self.runs = []
        self.ended_runs = []
        # The number of the last write of each run.
        self.write_numbers = Counter()
        self._last_number = 0

        # Each log has a mix of its own: few keys or many, a backlog or none.
        self.lane_share = self.pick(0.1, 0.6, 1)
        self.limit_share = self.pick(0, 0.4, 0.9)
        self.unique_share = self.pick(0.1, 0.4, 0.9)
        self.lanes = "abcdefgh"[: self.pick(2, 3, 8)]
        self.unique_keys = "klmno"[: self.pick(1, 2, 5)]

    @property
    def machine(self):
        return self.node.machine

    @property
    def wall_ms(self):
        return self.wall_offset_ms + self.elapsed_ms

    def pick(self, *values):
        return self.random.choice(values)

    def chance(self, share):
        return self.random.random() < share

    def next_number(self):
        self._last_number += 1
        return self._last_number

    def new_id(self):
        """Returns a new task id. A log prefers UUIDv7s, random ids or counted ids."""
        number = self.next_number()
        ordered = self.wall_ms.to_bytes(6) + b"\x70" + number.to_bytes(9)
        kinds = (ordered, self.random.randbytes(16), number.to_bytes(16))
        task_id = kinds[self.seed % 3] if self.chance(0.9) else ordered
        self.task_ids.append(task_id)
        return task_id

    def recent_id(self):
        count = self.pick(3, 15, 200)
        return self.pick(*self.task_ids[-count:])

    def run_to_end(self):
        """Returns a run that is probably under way, or sometimes one that has ended."""
        if not self.runs or self.chance(0.05):
            return self.pick(UNKNOWN_RUN, *self.ended_runs[-5:])
        age = self.random.randint(1, min(len(self.runs), 12))
        run = self.runs.pop(-age)
        self.ended_runs.append(run)
        return run

    def valid_runs(self):
        return [run for run in self.runs[-40:] if self.machine.is_valid(run[1])]

    def valid_run(self):
        """Returns a run that is under way if there is one, most often that of a workflow."""
        valid = self.valid_runs()
        recent_workflows = self.workflow_ids[-30:]
        of_workflows = [run for run in valid if run[0] in recent_workflows and self.chance(0.7)]
        return self.pick(*(of_workflows or valid or [UNKNOWN_RUN]))

    def apply(self, *batch):
        """Applies one entry with these commands."""
        entry = encode_entry(self.elapsed_ms, self.wall_ms, batch, self.level)
        self.entries.append((entry, self.node.apply(entry)))
        self.sent += batch
        for command, reply in zip(batch, self.node.replies, strict=True):
            self._note_reply(command, reply)

    def _note_reply(self, command, reply):
        answers = [reply]
        if isinstance(reply, BatchReply):
            answers = [answer for _, answer in reply.answers]
        name = type(command).__name__
        for answer in answers:
            if isinstance(answer, Refusal):
                self.outcomes[f"{name} {ErrorCode(answer.code).name}"] += 1
            elif getattr(answer, "joined", False):
                self.outcomes[f"{name} joined"] += 1
        if all(isinstance(answer, Refusal) for answer in answers):
            return
        self.accepted.append(command)
        if isinstance(reply, Claimed):
            for task_id, token, *_ in reply.tasks:
                self.runs.append((task_id, token))
                self.task_ids.append(task_id)
