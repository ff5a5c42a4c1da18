"""Runs a command in a new network namespace, which has no route to any other machine.

A node in protected mode must listen on all addresses, and its attacker needs an address outside
loopback. The namespace gives both without opening a port of the machine.
"""

import os
import shutil
import subprocess
from functools import cache

# The namespace's only address besides loopback (RFC 5737). Connections to it also come from it.
OUTSIDE = "192.0.2.1"
_SET_UP = f'ip link set lo up && ip address add {OUTSIDE}/32 dev lo && exec "$@"'


def in_namespace(*command: str) -> list[str]:
    """Returns a command line that runs `command` in a new network namespace."""
    as_root = [] if os.getuid() == 0 else ["--map-root-user"]
    return ["unshare", "--net", *as_root, "sh", "-c", _SET_UP, "sh", *command]


@cache
def has_namespaces() -> bool:
    """Returns whether this user can create such a namespace."""
    if shutil.which("unshare") is None:
        return False
    return subprocess.run(in_namespace("true"), capture_output=True, check=False).returncode == 0
