"""Builds a fictitious future version from the current sources, to test upgrades.

It has a higher version number and one more feature level, with three kinds of change:

- A changed outcome: `ResumeQueue` succeeds for a queue that does not exist.
- A log entry that the current version cannot read: `MarkQueue`, which writes a new kind of record.
- A field that current clients do not know, in the reply to `GetStats`.

To try an upgrade by hand (docs/operations/upgrade.md), build it with `python -m
tests.builds.tomorrow FOLDER`.
"""

import shutil
import sys
from pathlib import Path

from packaging.version import Version

from chaos.live.released import ROOT, name_version
from cluster.replication.links.build import OWN_BUILD
from taskq.levels import LEVEL_MAX
from taskq.registry import EXTENSION_CODE, MESSAGES

LEVEL = LEVEL_MAX + 1
VERSION = f"0.{Version(OWN_BUILD.version).minor + 1}.0.dev0"
CODE = max(set(range(1, EXTENSION_CODE)) - set(MESSAGES))
# For `chaos.live.upgrade`: what only a cluster of this level does.
NEW_CALL = 'client.call(commands.MarkQueue("chaos-a"))'

MARK_QUEUE = f'''
@message({CODE}, Sort.COMMAND, role=Role.ADMIN, reply=Done, since={LEVEL}, weight=1)
class MarkQueue(NamedTuple):
    """Writes when the queue was marked."""

    queue: QueueName


# --- dead letters ---'''
LAST_OF_STATS = '"all tasks that ended later are kept; 0: unknown"] = 0\n'

# (file, what is there, what takes its place): each is there once.
CHANGES = (
    ("taskq/levels.py", "\n}\nLEVEL_MIN", f'\n    {LEVEL}: "marks",\n}}\nLEVEL_MIN'),
    ("taskq/commands.py", "\n# --- dead letters ---", MARK_QUEUE),
    (
        "taskq/machine/live/queue.py",
        "    done = _set_paused(state, command.queue, paused=False)\n",
        f"    if state.runs({LEVEL}) and state.queues.find(command.queue) is None:\n"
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
        "\nfrom taskq.machine.live.queue import mark_queue\n\nHandler = Callable",
    ),
    (
        "taskq/machine/live/queue.py",
        "def pause_queue(",
        "def mark_queue(state: State, command: Any) -> Done:\n"
        "    state.view.put(b'@' + command.queue.encode(), pack(state.elapsed))\n"
        "    return Done()\n\n\n"
        "def pause_queue(",
    ),
    (
        "taskq/results.py",
        LAST_OF_STATS,
        f"{LAST_OF_STATS}    later: Count = 7\n",
    ),
)


def changed_sources() -> dict[str, str]:
    """The files that differ, by name. Raises AssertionError where a change does not fit."""
    texts = {name: (ROOT / name).read_text("utf-8") for name, _, _ in CHANGES}
    for name, before, after in CHANGES:
        count = texts[name].count(before)
        assert count == 1, f"{name}: {count} times {before!r}"
        texts[name] = texts[name].replace(before, after)
    return texts


def make(folder: Path) -> Path:
    """Writes that version to `folder`, new; see `chaos.live.upgrade.environment`."""
    folder.mkdir(parents=True)
    for package in ("taskq", "cluster"):
        ignored = shutil.ignore_patterns("__pycache__", "extension")
        shutil.copytree(ROOT / package, folder / package, ignore=ignored)
    for name, text in changed_sources().items():
        (folder / name).write_text(text, "utf-8")
    name_version(folder, VERSION)
    return folder


if __name__ == "__main__":
    sys.stdout.write(f"{make(Path(sys.argv[1]))}\n")
