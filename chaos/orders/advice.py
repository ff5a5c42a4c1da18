"""Redrives orders on the command line, and reads the commands that it advises."""

import asyncio
import os
import re
import shlex
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

TASKQ = str(Path(sys.executable).with_name("taskq"))
# The command prints the advice for at most this many workflows.
_TASK_COUNT_MAX = 20
_ADVISED_COMMAND = re.compile(r"`taskq dead redrive (\S+) --from ([^`]+)`")


class AdvisedRedrive(NamedTuple):
    """The options of a command that `taskq dead redrive` has printed."""

    step: str
    keep_keys: bool


async def redrive_plainly(url: str, task_ids: Sequence[UUID]) -> dict[UUID, set[AdvisedRedrive]]:
    """Runs `taskq dead redrive`, and returns the advice for the tasks that get any."""
    advice = defaultdict(set)
    for start in range(0, len(task_ids), _TASK_COUNT_MAX):
        output = await _output_of_redrive(url, task_ids[start : start + _TASK_COUNT_MAX])
        for task_id, options in _ADVISED_COMMAND.findall(output):
            step, *flags = shlex.split(options)
            advice[UUID(task_id)].add(AdvisedRedrive(step, "--keep-keys" in flags))
    return advice


async def _output_of_redrive(url: str, task_ids: Sequence[UUID]) -> str:
    process = await asyncio.create_subprocess_exec(
        *(TASKQ, "dead", "redrive", *map(str, task_ids)),
        env={**os.environ, "TASKQ_URL": url},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    return output.decode()
