"""Defines the exercises. Each starts and ends with a healthy cluster, or raises `Failed`."""

import ssl
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

from chaos.kubernetes import lab
from chaos.kubernetes.exercises.helm import CHART, Helm
from chaos.kubernetes.exercises.installation import NAME, NODES, WAIT, WRONG
from chaos.kubernetes.exercises.scene import Scene
from chaos.kubernetes.exercises.watch import NODE_PODS, Pod

OUT_OF_SERVICE = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"

# Parts of warnings that are true in every exercise. The load lets leases end on purpose.
ALWAYS_EXPECTED = ("a worker lost its lease", "runs pure Python")
ABSENT = ("is still unreachable",)
NO_SUCCESSOR = ("no other member took over",)
EMPTY = ("the data folder is empty", "a member lost its log")
JOINING = ("the data folder is empty", "this node is not a member yet")
RESIZED = (*JOINING, "this node was removed")
# The forms that install the chart.
OF_CHART = ("helm", "post-renderer", "argo", "argo-pruning")


@dataclass(frozen=True)
class Exercise:
    """`told`: what is done, for the table. `expected`: parts of the warnings that are true in it;
    all others are false alarms. `machines`: how many it needs."""

    name: str
    told: str
    play: Callable[[Scene], None]
    expected: tuple[str, ...] = ()
    machines: int = 1
    forms: tuple[str, ...] = ("kustomize", "helm")

    def is_false_alarm(self, message: str) -> bool:
        """Whether a warning or error tells of something that this exercise does not do."""
        return not any(part in message for part in (*ALWAYS_EXPECTED, *self.expected))


def _require(true: object, problem: str) -> None:
    if not true:
        raise lab.Failed(problem)


def _kept(scene: Scene, pods: dict[str, Pod]) -> None:
    """Requires that these pods still run their containers of before."""
    for name, pod in pods.items():
        now = scene.watch.pods.get(name)
        _require(
            now and (now.uid, now.restarts) == (pod.uid, pod.restarts), f"{name} was restarted"
        )


def _rolling_restart(scene: Scene) -> None:
    before = scene.watch.pods
    scene.kubectl("rollout", "restart", NODES)
    scene.whole(replaced=before.values())


def _leader_deleted(scene: Scene) -> None:
    name = scene.leader()
    pod = scene.watch.pods[name]
    scene.kubectl("delete", "pod", name, "--wait=false")
    scene.whole(replaced=[pod])


def _all_deleted(scene: Scene) -> None:
    before = scene.watch.pods
    scene.kubectl("delete", "pod", "--selector", NODE_PODS, "--wait=false")
    scene.whole(replaced=before.values())


def _drain(scene: Scene, machine: str, timeout: str = WAIT) -> None:
    """Evicts only the installation's pods: the clients must stay."""
    label = f"installation={scene.installation.namespace}"
    scene.kubectl("label", "pods", "--all", "--overwrite", label)
    lab.kubectl("drain", machine, "--pod-selector", label, "--delete-emptydir-data", timeout)


def _drains(scene: Scene) -> None:
    first = scene.watch.pods[scene.leader()].machine
    others = sorted({pod.machine for pod in scene.watch.pods.values()} - {first})
    for machine in (first, *others):
        evicted = [pod for pod in scene.watch.pods.values() if pod.machine == machine]
        try:
            _drain(scene, machine)
            if machine == first:
                _refused_drain(scene, others[0])
        finally:
            lab.kubectl("uncordon", first, *others)
        scene.whole(replaced=evicted)


def _refused_drain(scene: Scene, machine: str) -> None:
    pods = {name: pod for name, pod in scene.watch.pods.items() if pod.machine == machine}
    try:
        _drain(scene, machine, "--timeout=3s")
    except lab.Failed as error:
        if "disruption budget" not in str(error):
            raise
    for name in pods:
        _require(scene.watch.pods[name].ready, f"{name} was evicted while a node was missing")


def _replace_volume(scene: Scene, name: str) -> None:
    pod = scene.watch.pods[name]
    volume = ("get", "pvc", f"data-{name}", "--output=jsonpath={.metadata.uid}")
    before = scene.kubectl(*volume)
    scene.kubectl("delete", "pvc", f"data-{name}", "--wait=false")
    scene.kubectl("delete", "pod", name, "--wait=false")
    scene.whole(replaced=[pod])
    _require(scene.kubectl(*volume) != before, f"{name} still has its volume")


def _lost_volume(scene: Scene) -> None:
    _replace_volume(scene, scene.leader())


def _dead_machine(scene: Scene) -> None:
    pods = scene.watch.pods
    places = [scene.clients.machine, *(pod.machine for pod in pods.values())]
    name = next((name for name, pod in pods.items() if places.count(pod.machine) == 1), "")
    _require(name, "no node is alone on its machine")
    if scene.leader() != name:
        scene.clients.run("taskq", "cluster", "transfer", name)
    machine = pods[name].machine
    with ExitStack() as repair:
        lab.call(lab.SCRIPT, "off", machine)
        repair.callback(lab.kubectl, "wait", "--for=condition=Ready", f"node/{machine}", WAIT)
        repair.callback(lab.call, lab.SCRIPT, "on", machine)
        lab.kubectl("wait", "--for=condition=Ready=Unknown", f"node/{machine}", WAIT)
        lab.kubectl("taint", "node", machine, OUT_OF_SERVICE)
        repair.callback(lab.kubectl, "taint", "node", machine, f"{OUT_OF_SERVICE}-")
        _replace_volume(scene, name)


def _wrong_setting(scene: Scene) -> None:
    last = f"{NAME}-2"
    others = {name: pod for name, pod in scene.watch.pods.items() if name != last}
    old = scene.watch.pods[last]
    scene.installation.apply_wrong_setting()

    def failing() -> Pod | None:
        pod = scene.watch.pods.get(last)
        return pod if pod and pod.uid != old.uid and pod.restarts else None

    failed = lab.until(failing, f"{last} fails to start")
    lab.until(lambda: WRONG in scene.kubectl("logs", last), "its log names the setting", 60)
    scene.installation.undo()
    scene.whole(replaced=[failed])
    _kept(scene, others)


def _new_certificates(scene: Scene) -> None:
    before = scene.watch.pods
    chain = scene.installation.issue_certificate()
    new = chain[: chain.index(ssl.PEM_FOOTER)].strip()
    # A kubelet updates a pod's Secrets within 90 s, or at once if the pod changes.
    scene.kubectl("annotate", "pods", "--selector", NODE_PODS, "--overwrite", "renewed=true")

    def served() -> bool:
        ask = ("openssl", "s_client", "-connect")
        return all(new in lab.run(*ask, f"{pod.address}:6379") for pod in before.values())

    lab.until(served, "all nodes show the new certificate", 150)
    _kept(scene, before)
    # Open connections prove nothing, so nodes and clients must make new ones.
    _leader_deleted(scene)


def _resize(scene: Scene) -> None:
    before = scene.watch.pods
    scene.installation.resize(5)
    scene.whole()
    scene.clients.run("taskq", "cluster", "transfer", f"{NAME}-4")
    scene.installation.resize(3)
    scene.whole()
    _kept(scene, before)


def _helm(scene: Scene) -> Helm:
    assert isinstance(scene.installation, Helm)
    return scene.installation


def _no_change(scene: Scene) -> None:
    before = scene.watch.pods
    scene.installation.apply()
    scene.whole()
    _kept(scene, before)


def _changed_setting(scene: Scene) -> None:
    before = scene.watch.pods
    _helm(scene).configure({"broker": {WRONG: 5_000}})
    scene.whole(replaced=before.values())


def _broken_shrink(scene: Scene) -> None:
    helm, guard = _helm(scene), "--selector=app.kubernetes.io/component=guard"
    helm.resize(5)
    helm.run_hook(3)
    scene.kubectl("delete", "pod", guard)
    lab.until(lambda: "adding no members" in scene.kubectl("logs", guard), "the guard holds back")
    _require(len(scene.clients.ask("members")) == 3, "the guard has undone the shrink")
    for replicas in (5, 3):
        helm.resize(replicas)
        scene.whole()


def _wrong_image(scene: Scene) -> None:
    release = "second", "--namespace", scene.installation.namespace + "-clients"
    repository, tag = scene.installation.image.rsplit(":", 1)
    values = f"--set-string=resources.requests.cpu=50m,image.repository={repository},image.tag="
    lab.helm("install", *release, CHART, f"{values}typo")
    lab.until(lambda: lab.get("pod/second-taskq-2", *release[1:]), "the pods exist")
    lab.helm("upgrade", *release, CHART, values + tag, "--wait", WAIT)
    lab.helm("test", *release)
    lab.helm("uninstall", *release, "--wait")


def _restore(scene: Scene) -> None:
    installation, before = scene.installation, scene.watch.pods

    def lose() -> None:
        installation.remove()
        scene.clients.ask("start_probe")
        installation.create_namespace()
        installation.issue_certificate()

    # A backup cannot have what is acknowledged after it, so only an idle cluster loses nothing.
    scene.clients.ask("stop")
    installation.restore(scene.clients, lose)
    scene.whole(replaced=before.values())


def _upgrade(scene: Scene) -> None:
    before = scene.watch.pods
    scene.installation.apply()
    scene.whole(replaced=before.values())
    scene.clients.run("taskq", "cluster", "upgrade", "--yes")


# It begins with the previous version, so it has an installation of its own.
UPGRADE = Exercise(
    "upgrade",
    "from the previous release; then the feature level is raised",
    _upgrade,
    ("feature level is being raised",),
    forms=("kustomize", "helm", "post-renderer", "argo-pruning"),
)
# In the order in which they run. After `dead-machine` two nodes share a machine, and after
# `restore` there is no load.
EXERCISES = {
    one.name: one
    for one in (
        Exercise("rolling-restart", "`kubectl rollout restart`", _rolling_restart),
        Exercise("leader-deleted", "the leader's pod is deleted", _leader_deleted),
        Exercise("all-deleted", "all pods are deleted at once", _all_deleted, NO_SUCCESSOR),
        Exercise(
            "drains",
            "each machine is drained in turn; a second drain at the same time is refused",
            _drains,
            ABSENT,
            machines=3,
        ),
        Exercise("lost-volume", "the leader's claim and pod are deleted", _lost_volume, EMPTY),
        Exercise(
            "wrong-setting",
            "an invalid setting is rolled out, and undone",
            _wrong_setting,
            (*ABSENT, "cannot start"),
        ),
        Exercise(
            "new-certificates",
            "the certificate is renewed without a restart; then the leader's pod is deleted",
            _new_certificates,
        ),
        Exercise(
            "resize",
            "from 3 nodes to 5, the fifth leads, and back to 3",
            _resize,
            RESIZED,
            forms=("kustomize", *OF_CHART),
        ),
        Exercise(
            "resize-again", "the same again, with the old volumes", _resize, RESIZED, forms=OF_CHART
        ),
        Exercise("no-change", "the same values are applied again", _no_change, forms=OF_CHART),
        Exercise("changed-setting", "a setting is rolled out", _changed_setting, forms=OF_CHART),
        Exercise(
            "broken-shrink",
            "a shrink stops after its hook, the guard restarts, and 5 nodes are applied again",
            _broken_shrink,
            RESIZED,
            forms=("helm",),
        ),
        Exercise(
            "wrong-image",
            "another release is installed with a wrong image, which an upgrade corrects",
            _wrong_image,
            forms=("helm",),
        ),
        Exercise(
            "dead-machine",
            "the leader's machine loses power; its pod starts elsewhere with an empty volume",
            _dead_machine,
            (*ABSENT, *EMPTY),
            machines=3,
        ),
        Exercise(
            "restore",
            "the load stops, a backup is taken, the namespace is deleted, and the backup restored",
            _restore,
            (*JOINING, *NO_SUCCESSOR),
        ),
        UPGRADE,
    )
}
