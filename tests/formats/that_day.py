"""Runs a node on an archived data folder, with its clock set to the time of archiving.

Nothing in the folder has expired at that time. `python -m tests.formats.that_day` is the node
process, whose clock starts at KEPT_AT.
"""

import os
import time
from pathlib import Path

from chaos.live.node import LiveNode
from tests.formats.content import content


def node_of_that_day(home: Path) -> LiveNode:
    """The node of `home`/data, a folder of the single node `one`; not running."""
    node = LiveNode(home, {"raft.node_id": "one"}, module="tests.formats.that_day")
    kept_ms = content(node.folder, "one", member=False).machine().wall_ms
    node.environment["KEPT_AT"] = str(kept_ms / 1000)
    return node


if __name__ == "__main__":
    behind = time.time() - float(os.environ["KEPT_AT"])
    today = time.time
    time.time = lambda: today() - behind
    from cluster.node import main  # it takes the clock as it finds it

    main()
