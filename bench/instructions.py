"""Counts the bytecode instructions that submitting, claiming and completing a task executes.

The count does not depend on the machine's load, so a test can enforce a limit on it
(`tests/integration/compiled/test_builds.py`). Unlike a count of lines, it does not reward dense
code. Compiled code executes no bytecode. `python -m bench.instructions` prints the counts as JSON.
"""

import json
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from bench.machine_costs import BATCH, OPEN_COUNT, PAYLOAD, Dictionary, Load, Node
from taskq import TaskSpec
from taskq.commands import SubmitTasks
from taskq.levels import LEVEL_MAX
from taskq.protocol.codec import decode_request, encode_request, make_pack
from taskq.protocol.frame import FrameReader


def instructions_of(work: Callable[[], object]) -> int:
    count = 0

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        nonlocal count
        frame.f_trace_opcodes = True
        count += event == "opcode"
        return trace

    # Python 3.12 reports instructions only if some frame has asked for them before tracing begins.
    sys._getframe().f_trace_opcodes = True
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(None)
    return count


def in_machine(*, single: bool) -> float:
    """`single`: a command for each submit and outcome, and claims of 10. Else all in hundreds."""
    machine = Node(Dictionary(), LEVEL_MAX).machine
    entries = [entry for _, entry in Load(single=single).entries(OPEN_COUNT)]

    def apply() -> None:
        for entry in entries:
            list(map(machine.reply, machine.apply(entry).results))

    return instructions_of(apply) / OPEN_COUNT


def on_wire() -> float:
    """A submit of a batch, from its arguments to the checked command in the node."""

    def send() -> None:
        tasks: list[Any] = [TaskSpec(queue="q", payload=PAYLOAD).command() for _ in range(BATCH)]
        (frame,) = FrameReader().feed(encode_request(make_pack(), SubmitTasks(tasks), 1))
        decode_request(*frame)

    send()  # makes the checks
    return instructions_of(send) / BATCH


if __name__ == "__main__":
    counts = {"batches": in_machine(single=False), "single": in_machine(single=True)}
    print(json.dumps({**counts, "wire": on_wire()}))
