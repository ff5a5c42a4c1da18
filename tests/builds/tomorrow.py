"""Tomorrow's version: today's sources with a later number, feature level 3, and what came with it.

    1, 2  what today's version does
    3     ResumeQueue of a queue that does not exist is fine (an outcome that changed);
          MarkQueue, which writes a record of a new kind (an entry that today's version cannot
          read); and GetStats says one thing more (a field that today's clients do not know)

`python -m tests.builds.tomorrow FOLDER` makes it, to be tried by hand
(docs/operations/upgrade.md).
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from chaos.live.released import ROOT, name_version

VERSION = "0.3.0.dev0"
LEVEL = 3
# For `chaos.live.upgrade`: what only a cluster of this level does.
NEW_CALL = 'client.call(commands.MarkQueue("chaos-a"))'

MARK_QUEUE = '''
@message(0x3F, Sort.COMMAND, role=Role.ADMIN, reply=Done, since=3)
class MarkQueue(NamedTuple):
    """Writes when the queue was marked."""

    queue: QueueName


# --- dead letters ---'''

# (file, what is there, what takes its place): each is there once.
CHANGES = (
    ("taskq/levels.py", "\n}\nLEVEL_MIN", '\n    3: "marks",\n}\nLEVEL_MIN'),
    ("taskq/commands.py", "\n# --- dead letters ---", MARK_QUEUE),
    (
        "taskq/machine/queue.py",
        "    done = _set_paused(state, command.queue, paused=False)\n",
        "    if state.runs(3) and state.queues.find(command.queue) is None:\n"
        "        return Done()\n"
        "    done = _set_paused(state, command.queue, paused=False)\n",
    ),
    (
        "taskq/machine/machine.py",
        "    commands.Retain: retain,\n",
        "    commands.Retain: retain,\n    commands.MarkQueue: mark_queue,\n",
    ),
    (
        "taskq/machine/machine.py",
        "\nHandler = Callable",
        "\nfrom taskq.machine.queue import mark_queue\n\nHandler = Callable",
    ),
    (
        "taskq/machine/queue.py",
        "def pause_queue(",
        "def mark_queue(state: State, command: Any) -> Done:\n"
        "    state.view.put(b'b' + command.queue.encode(), pack(state.elapsed))\n"
        "    return Done()\n\n\n"
        "def pause_queue(",
    ),
    (
        "taskq/results.py",
        "    term: Count\n    applied_index: Count\n",
        "    term: Count\n    applied_index: Count\n    later: Count = 7\n",
    ),
)


def make(folder: Path) -> Path:
    """Writes that version to `folder`, new; see `chaos.live.upgrade.environment`.

    Raises AssertionError where the sources are no longer what is changed here.
    """
    folder.mkdir(parents=True)
    for package in ("taskq", "cluster"):
        ignored = shutil.ignore_patterns("__pycache__", "extension")
        shutil.copytree(ROOT / package, folder / package, ignore=ignored)
    for name, before, after in CHANGES:
        path = folder / name
        text = path.read_text("utf-8")
        count = text.count(before)
        assert name.endswith("results.py") or count == 1, f"{name}: {count} times {before!r}"
        place = text.rindex(before)
        path.write_text(text[:place] + after + text[place + len(before) :], "utf-8")
    name_version(folder, VERSION)
    return folder


if __name__ == "__main__":
    sys.stdout.write(f"{make(Path(sys.argv[1]))}\n")
