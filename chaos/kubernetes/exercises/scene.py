"""Gives an exercise access to the installation, its pods and its clients."""

from collections.abc import Iterable
from dataclasses import dataclass

from chaos.kubernetes import lab
from chaos.kubernetes.exercises.clients import Clients
from chaos.kubernetes.exercises.installation import NODES, WAIT, Installation
from chaos.kubernetes.exercises.watch import Pod, Watch

WHOLE_SECS = 180.0


@dataclass(frozen=True)
class Scene:
    """Methods raise Failed."""

    installation: Installation
    watch: Watch
    clients: Clients

    def kubectl(self, *words: str) -> str:
        """Runs kubectl in the installation's namespace."""
        return self.installation.kubectl(*words)

    def leader(self) -> str:
        """The name of the leader's pod."""

        def find() -> str:
            roles: dict[str, str] = self.clients.ask("members")
            return next((name for name, role in roles.items() if role.startswith("leader")), "")

        return lab.until(find, "a leader", WHOLE_SECS)

    def whole(self, replaced: Iterable[Pod] = ()) -> None:
        """Waits until these pods are gone, no rollout is under way, and there are as many pods as
        replicas, all of them ready and voting members."""
        gone, count = {pod.uid for pod in replaced}, self.installation.replicas

        def ready() -> bool:
            pods = self.watch.pods.values()
            return len(pods) == count and all(pod.ready and pod.uid not in gone for pod in pods)

        def voting() -> bool:
            roles = self.clients.ask("members")
            if set(roles) != set(self.watch.pods) or set(roles.values()) != {"leader", "follower"}:
                raise lab.Failed(f"the members are {roles}")
            return True

        self.kubectl("rollout", "status", NODES, WAIT)
        lab.until(ready, f"{count} pods are ready", WHOLE_SECS)
        lab.until(voting, "all pods are members that vote", WHOLE_SECS)
