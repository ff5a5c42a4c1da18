"""Records the states, start times, readiness and logs of the nodes' pods.

A kubelet deletes a pod's logs with the pod, so each log file is opened as soon as it exists.
"""

import json
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import IO, Any
from urllib.parse import urlencode

from chaos.kubernetes import lab

NODE_PODS = "app.kubernetes.io/component=node"
ALARMS = ("warning", "error", "critical")


@dataclass(frozen=True)
class Pod:
    """A node's pod. One that is being deleted is not `ready`."""

    uid: str
    machine: str
    address: str
    ready: bool
    restarts: int


@dataclass
class Container:
    """One start of a node. Times are those of the monotonic clock."""

    log: IO[str]
    started: float
    ready: float | None = None


class Watch:
    """What is known of the nodes in a namespace."""

    def __init__(self, namespace: str, files: ExitStack) -> None:
        self._namespace = namespace
        self._files = files
        self._containers: dict[tuple[str, int], Container] = {}
        self._pods: dict[str, Pod] = {}
        self._error = ""

    @property
    def pods(self) -> dict[str, Pod]:
        """The present pods by name. Raises Failed if the API server has ended the watch."""
        if self._error:
            raise lab.Failed(f"the pods cannot be watched: {self._error}")
        return self._pods

    def started(self, since: float) -> list[Container]:
        """The containers that have started since then."""
        return [one for one in list(self._containers.values()) if one.started >= since]

    def alarms(self, started_since: float = 0.0) -> Counter[str]:
        """The warnings and errors that were logged since the last call, by message."""
        return alarms_in(line for one in self.started(started_since) for line in one.log)

    def logs(self) -> str:
        """The logs of all containers, merged by time."""
        lines = []
        for one in list(self._containers.values()):
            one.log.seek(0)
            lines += one.log.readlines()
        return "".join(sorted(lines))

    def follow(self, events: Iterable[str]) -> None:
        """Reads the lines of `watching` until they end."""
        for line in events:
            if line.endswith("\n"):
                self._note(json.loads(line))

    def _note(self, event: dict[str, Any]) -> None:
        if event["type"] == "ERROR":
            self._error = event["object"]["message"]
            return
        meta, spec, status = (event["object"][part] for part in ("metadata", "spec", "status"))
        container = (status.get("containerStatuses") or [{}])[0]
        conditions = {one["type"]: one["status"] for one in status.get("conditions", [])}
        pod = Pod(
            meta["uid"],
            spec.get("nodeName", ""),
            status.get("podIP", ""),
            conditions.get("Ready") == "True" and "deletionTimestamp" not in meta,
            container.get("restartCount", 0),
        )
        key = (pod.uid, pod.restarts)
        if container.get("containerID") and key not in self._containers:
            folder = f"{self._namespace}_{meta['name']}_{pod.uid}/{container['name']}"
            path = lab.STATE / "run" / pod.machine / "log/pods" / folder / f"{pod.restarts}.log"
            # The file is created when the container starts. The API tells only whole seconds.
            with suppress(lab.Failed, FileNotFoundError):
                created = float(lab.call("stat", "--format=%.3W", path))
                log = self._files.enter_context(path.open(errors="replace"))
                self._containers[key] = Container(log, created - time.time() + time.monotonic())
        if pod.ready and key in self._containers and self._containers[key].ready is None:
            self._containers[key].ready = time.monotonic()
        # Replaced, not changed, because another thread reads it.
        others = {name: one for name, one in self._pods.items() if name != meta["name"]}
        self._pods = others if event["type"] == "DELETED" else {**others, meta["name"]: pod}


def alarms_in(lines: Iterable[str]) -> Counter[str]:
    """The warnings and errors in lines of a container's log file, by message."""
    found: Counter[str] = Counter()
    for line in lines:
        try:
            entry = json.loads(line.split(" ", 3)[3])  # after time, stream and tag
        except IndexError, ValueError:
            if "Traceback (most recent call last)" in line:
                found["a traceback"] += 1
            continue
        if isinstance(entry, dict) and entry.get("level") in ALARMS:
            found[entry["message"]] += 1
    return found


@contextmanager
def watching(namespace: str) -> Iterator[Watch]:
    """Follows the nodes of a namespace, which need not exist yet."""
    # Without a resourceVersion the API server would need progress reports, which old etcd lacks.
    query = urlencode(
        {"watch": 1, "resourceVersion": 0, "labelSelector": NODE_PODS, "timeoutSeconds": 86_400}
    )
    command = lab.inside("kubectl", "get", "--raw", f"/api/v1/namespaces/{namespace}/pods?{query}")
    with ExitStack() as files, lab.process(command, stdout=subprocess.PIPE) as events:
        watch = Watch(namespace, files)
        threading.Thread(target=watch.follow, args=[events.stdout], daemon=True).start()
        yield watch
