"""Random numbers for pauses, which must differ between the processes of a web server."""

from __future__ import annotations

import os
import random
from typing import cast

_system = random.SystemRandom()
# The process for which the module `random` was seeded. A fork that runs hooks seeds it again.
_seeded = {"pid": os.getpid()}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _seeded.update(pid=os.getpid()))


def jitter() -> random.Random:
    """The module `random`, which a simulation can seed. After a fork that ran no hooks it has the
    same state in all children: then the system's generator."""
    return cast("random.Random", random) if os.getpid() == _seeded["pid"] else _system
