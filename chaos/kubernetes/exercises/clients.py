"""Runs `traffic.py` in a pod in a separate namespace, like a user's application."""

import json
import select
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.kubernetes import lab

POD = "clients"


class Clients:
    """The running program. `machine`: where its pod is."""

    def __init__(self, program: subprocess.Popen[str], namespace: str, machine: str) -> None:
        self._program = program
        self._namespace = namespace
        self.machine = machine

    def ask(self, method: str, *arguments: Any) -> Any:
        """Calls a method of `Traffic`. Raises Failed."""
        requests, answers = self._program.stdin, self._program.stdout
        assert requests is not None
        assert answers is not None
        if self._program.poll() is None:
            print(json.dumps([method, *arguments]), file=requests, flush=True)
        if not select.select([answers], [], [], lab.TIMEOUT_SECS)[0]:
            raise lab.Failed(f"the clients did not answer `{method}`")
        answer = json.loads(answers.readline() or '{"error": "their program has ended"}')
        if "error" in answer:
            raise lab.Failed(f"the clients failed in `{method}`: {answer['error']}")
        return answer["result"]

    def run(self, *words: str | Path) -> str:
        """Runs a command in the pod. Raises Failed."""
        return lab.kubectl("--namespace", self._namespace, "exec", POD, "--", *words)


@contextmanager
def clients(namespace: str, image: str, home: Path, env: dict[str, str]) -> Iterator[Clients]:
    """Starts the pod, which sees `home` under the same path. Raises Failed."""
    shutil.copytree(lab.ROOT / "chaos", home / "chaos", ignore=shutil.ignore_patterns("results"))
    machine = lab.machines()[0]
    container = {
        "name": POD,
        "image": image,
        "args": ["sleep", "infinity"],
        "workingDir": str(home),
        "env": [{"name": name, "value": value} for name, value in env.items()],
        "securityContext": {"runAsUser": 0},
        # Without a share of the processors, its own delays would be measured as gaps.
        "resources": {"requests": {"cpu": "200m"}},
        "volumeMounts": [{"name": "home", "mountPath": str(home)}],
    }
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": POD},
        "spec": {
            "nodeName": machine,
            "terminationGracePeriodSeconds": 1,
            "containers": [container],
            "volumes": [{"name": "home", "hostPath": {"path": str(home)}}],
        },
    }
    there = ("--namespace", namespace)
    lab.kubectl("create", "namespace", namespace)
    try:
        # A new namespace accepts pods once it has its service account.
        lab.until(lambda: lab.kubectl(*there, "apply", "-f", "-", stdin=json.dumps(pod)), POD)
        lab.kubectl(*there, "wait", "--for=condition=Ready", f"pod/{POD}", "--timeout=120s")
        module = "chaos.kubernetes.exercises.traffic"
        command = lab.inside("kubectl", *there, "exec", "-i", POD, "--", "python", "-m", module)
        with lab.process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
            yield Clients(program, namespace, machine)
    finally:
        lab.kubectl("delete", "namespace", namespace, "--wait=false")
