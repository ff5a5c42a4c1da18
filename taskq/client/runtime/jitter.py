"""Supplies random numbers for retry delays, which must differ between forked processes."""

import os
import random
from typing import cast

_system = random.SystemRandom()
# The process in which the `random` module was last seeded. Python's fork hooks reseed it.
_seeded = {"pid": os.getpid()}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _seeded.update(pid=os.getpid()))


def jitter() -> random.Random:
    """Returns a random number generator whose values are unique to this process.

    Normally this is the `random` module, so that a simulation can seed it. But some web servers
    fork without running Python's hooks, which leaves `random` with the same state in every child.
    Such a child gets the operating system's generator.
    """
    if os.getpid() == _seeded["pid"]:
        return cast("random.Random", random)
    return _system
