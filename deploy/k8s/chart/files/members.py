"""Adds the running pods of a StatefulSet as members, and runs guard.py beside that.

    python members.py NAME REPLICAS

A shrink removes members before this program learns of the new REPLICAS, and must not be undone. So:

- A node that this process has seen as a member is not added again.
- The chart's hook announces the replicas of each upgrade in a map. A lower number also holds back a
  process that starts meanwhile. The same number means that the shrink is over, or was rolled back.
  So does 0, which the hook announces if it fails.

An install of fewer nodes on kept volumes runs no hook. This program then removes the members beyond
REPLICAS whose pods do not run.

It must also run in the image of the previous release.
"""

import re
import runpy
import socket
import sys
import threading
import time
from pathlib import Path

from taskq import Client
from taskq.commands import AddMember, GetCluster, RemoveMember

LOOK_SECS = 1.0
RETRY_SECS = 5.0
# A pod that restarts is back within this time.
GONE_SECS = 60.0
MAP, KEY = "taskq.chart", "replicas"


def is_running(node: str, name: str) -> bool:
    """Whether a pod accepts clients. The network policy closes its Raft port."""
    try:
        socket.create_connection((f"{node}.{name}-peers", 6379), timeout=2).close()
    except OSError:
        return False
    return True


class Growth:
    """Makes NAME-0, NAME-1 and so on members, up to `replicas`."""

    def __init__(self, name: str, replicas: int) -> None:
        self.name = name
        self.addresses = {f"{name}-{n}": f"{name}-{n}.{name}-peers:6380" for n in range(replicas)}
        self._seen: dict[str, set[str]] = {}  # by the cluster's id, which a restore changes
        self._gone_since: dict[str, float] = {}  # of members beyond `replicas`

    def step(self, client: Client) -> str:
        """Advances one addition or removal. Returns a line for the log."""
        status, replicas = client.call(GetCluster()), len(self.addresses)
        roles = {one.node_id: one.role for one in status.members if one.role != "removed"}
        missing = [one for one in self.addresses if roles.get(one, "learner") == "learner"]
        running = [one for one in missing if is_running(one, self.name)]
        seen = self._seen.setdefault(status.cluster_id, set())
        # Last of all, because the hook announces before it removes.
        announced = client.maps[MAP].pair(KEY)
        if announced and 0 < int(announced.value) < replicas:
            seen.update(self.addresses)
            return f"adding no members: an upgrade lowers replicas to {int(announced.value)}"
        if announced and int(announced.value) in (0, replicas):
            client.maps[MAP].delete(KEY, if_version=announced.version)
            seen.clear()
        seen.update(self.addresses.keys() - missing)
        if ready := [one for one in running if one not in seen]:
            node = min(ready, key=lambda one: one not in roles)  # a learner holds up all others
            return f"adding {node}: {client.call(AddMember(node, self.addresses[node])).stage}"
        if gone := self._without_pod(roles.keys() - self.addresses.keys()):
            return f"removing {gone}, which has no pod: {client.call(RemoveMember(gone)).stage}"
        reasons = [f"{one} {'was removed' if one in seen else 'does not run'}" for one in missing]
        return f"members are missing: {', '.join(reasons)}" if missing else "all nodes are members"

    def _without_pod(self, beyond: set[str]) -> str:
        """One of these members whose pod has been gone for a while, or nothing."""
        now, before = time.monotonic(), self._gone_since
        ours = [one for one in beyond if re.fullmatch(rf"{self.name}-\d+", one)]
        self._gone_since = gone = {
            one: before.get(one, now) for one in ours if not is_running(one, self.name)
        }
        return max((one for one in gone if now >= gone[one] + GONE_SECS), default="")

    def run(self) -> None:
        """Takes steps for ever, and logs what changes."""
        logged = ""
        while True:
            try:
                with Client() as client:
                    while True:
                        logged = log(self.step(client), logged)
                        time.sleep(LOOK_SECS)
            except Exception as error:  # noqa: BLE001 - the probe must go on, whatever it is
                logged = log(f"cannot change members now: {error}", logged)
                time.sleep(RETRY_SECS)


def log(line: str, last: str) -> str:
    """Writes a line unless it is the last one. Returns it."""
    if line != last:
        sys.stderr.write(f"{line}\n")
    return line


if __name__ == "__main__":
    growth = Growth(sys.argv[1], int(sys.argv[2]))
    threading.Thread(target=growth.run, daemon=True).start()
    sys.argv[1:] = f"{growth.name}-spare:9091", "9091"
    runpy.run_path(str(Path(__file__).with_name("guard.py")), run_name="__main__")
