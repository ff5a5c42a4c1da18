"""`taskq cluster resize`, against a cluster that changes at once."""

import json
import time
from typing import Any

import pytest

from taskq.cli.members import resize
from taskq.client.network.tls import NO_TLS
from taskq.commands import AddMember, GetCluster, RemoveMember, TransferLeadership
from taskq.errors import ConnectionFailed, ErrorCode, PermissionDenied, Unavailable
from taskq.results import ClusterStatus, MemberChange, MemberView, Transferred
from tests.unit.cli.documented import check


class Cluster:
    """`roles`: of the members and of a learner, but for who leads. `pods`: the cluster id of each
    node that runs. `steps`: the changes so far. `after()` is called after each request."""

    def __init__(self) -> None:
        self.roles: dict[str, str] = {}
        self.pods = {f"q-{number}": "ours" for number in range(5)}
        self.leader = "q-0"
        self.steps: list[str] = []
        self.configured: list[str] = []
        self.after = lambda: None

    def has(self, roles: str) -> None:
        self.roles = {f"q-{n}": role for n, role in enumerate(roles.split()) if role != "-"}

    def call(self, command: Any) -> Any:
        if not self.leader and command != GetCluster(stale=True):
            raise Unavailable(ErrorCode.NO_LEADER, "there is no leader")
        answer = self._answer(command)
        self.after()
        return answer

    def _answer(self, command: Any) -> Any:
        match command:
            case GetCluster():
                return self.status(self.leader or "q-0", "ours")
            case TransferLeadership(target):
                self.steps.append(f"lead {target}")
                self.leader = target
                return Transferred(target, 2)
            case AddMember(node_id, address):
                self.steps.append(f"add {address}")
                self.roles[node_id] = "follower"
            case RemoveMember(node_id):
                self.steps.append(f"remove {node_id}")
                del self.roles[node_id]
        rows = [[one, f"{one}:1"] for one in self.roles]
        return MemberChange(node_id, "done", None, rows, self.configured)

    def status(self, node_id: str, cluster_id: str) -> ClusterStatus:
        space = "other" if cluster_id == "of another namespace" else "ns"
        members = [
            MemberView(one, f"{one}.q-peers.{space}.svc:6379", role, 5, 5, 0, 0, None, None, "")
            for one, role in sorted({node_id: "learner", **self.roles}.items())
        ]
        return ClusterStatus(node_id, self.leader, 1, 5, 5, cluster_id, 0, members)

    def ask_each(self, _client: Any, addresses: list[Any]) -> list[ClusterStatus | None]:
        names = [str(one).removesuffix(".q-peers.ns.svc:6379") for one in addresses]
        return [self.status(one, self.pods[one]) if one in self.pods else None for one in names]


@pytest.fixture
def cluster(fake: Any, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    made, now = Cluster(), [0.0]
    fake.answers["call"] = made.call
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    monkeypatch.setattr(time, "sleep", lambda secs: now.__setitem__(0, now[0] + 2))
    monkeypatch.setattr(resize, "ask_each", made.ask_each)
    monkeypatch.setattr(resize, "_resolves", lambda at: at.partition(".")[0] in made.pods)
    return made


UP, DOWN = "follower", "unreachable"
ADD = [f"add q-{number}.q-peers:6380" for number in range(5)]


@pytest.mark.parametrize(
    ("roles", "leader", "arguments", "steps"),
    [
        (f"{UP} {UP} {UP}", 0, "3", []),
        (f"{UP} {DOWN} {UP}", 0, "5", ADD[3:]),
        (f"{UP} {UP} {UP}", 0, "5 --only-remove", []),
        (f"- - {UP}", 2, "3", ADD[:2]),
        (f"{UP} {UP} {UP} - learner", 0, "5", [ADD[4], ADD[3]]),
        (f"{UP} {UP} {UP} {UP} learner", 0, "3", ["remove q-4", "remove q-3"]),
        (f"{DOWN} {UP} {UP} {UP} {UP}", 3, "3", ["lead q-1", "remove q-4", "remove q-3"]),
        (f"{UP} {UP} {DOWN} {DOWN} {UP}", 0, "3", ["remove q-3", "remove q-4"]),
        (f"{UP} {UP} {UP}", 2, "1", ["lead q-0", "remove q-2", "remove q-1"]),
        (f"- - {UP}", 2, "1", [ADD[0], "lead q-0", "remove q-2"]),
        (UP, 0, "2 --address {node}.other:7", ["add q-1.other:7"]),
    ],
)
def test_the_steps(
    cluster: Cluster, taskq: Any, roles: str, leader: int, arguments: str, steps: list[str]
) -> None:
    cluster.has(roles)
    cluster.leader = f"q-{leader}"
    shown = taskq("cluster", "resize", *arguments.split(), "--json")
    assert shown.exit_code == 0, shown.output
    assert cluster.steps == steps
    assert check("cluster resize", json.loads(shown.stdout))["members"] == sorted(cluster.roles)


@pytest.mark.parametrize(
    ("roles", "arguments", "reason"),
    [
        (
            f"{DOWN} non-voting {UP} {UP} {UP}",
            "3",
            "Without q-3 and q-4, the cluster would lose its majority: 1 of 3 members would be"
            " healthy, and it needs 2 (q-0: unreachable; q-1: non-voting). Nothing was changed.",
        ),
        (f"{DOWN} {UP} {UP}", "1", "0 of 1 members would be healthy"),
        (f"- - {UP}", "1 --only-remove", "Without q-2, no member would be left."),
        (f"{UP} {UP} {UP}", "1 --name other", "and not other-0, other-1 and so on"),
    ],
)
def test_what_is_refused_changes_nothing(
    cluster: Cluster, taskq: Any, roles: str, arguments: str, reason: str
) -> None:
    cluster.has(roles)
    cluster.leader = "q-2"
    failed = taskq("cluster", "resize", *arguments.split())
    assert (failed.exit_code, cluster.steps) == (1, [])
    assert reason in failed.stderr


def test_a_member_that_fails_meanwhile_stops_the_removals(cluster: Cluster, taskq: Any) -> None:
    cluster.has(f"{UP} {DOWN} {UP} {UP} {UP}")
    cluster.after = lambda: cluster.steps and cluster.roles.update({"q-2": DOWN})
    failed = taskq("cluster", "resize", "3")
    assert (failed.exit_code, cluster.steps) == (1, ["remove q-4"])
    assert failed.stderr.endswith("Removed q-4.\n")


def test_no_node_is_added_until_all_new_ones_run(cluster: Cluster, taskq: Any) -> None:
    cluster.has(UP)
    cluster.pods["q-2"] = "of another namespace"  # where a cached name leads
    failed = taskq("cluster", "resize", "3", "--timeout", "1m")
    assert (failed.exit_code, cluster.steps) == (1, [])
    assert failed.stderr.splitlines()[0] == "waiting: no node of this cluster runs yet as q-2"
    cluster.after = lambda: time.monotonic() > 200 and cluster.pods.update({"q-2": "ours"})
    shown = taskq("cluster", "resize", "3")
    assert shown.stdout.startswith("Added q-1 and q-2. The members are q-0, q-1 and q-2.")


def test_a_pod_that_stays_pending_is_named(cluster: Cluster, taskq: Any) -> None:
    cluster.has(f"{UP} {UP} {UP}")
    del cluster.pods["q-4"]
    failed = taskq("cluster", "resize", "5", "--timeout", "1m")
    assert "runs yet as q-4. Nothing was changed." in failed.stderr.splitlines()[-1]


def test_from_outside_the_leader_alone_looks_for_new_nodes(cluster: Cluster, taskq: Any) -> None:
    cluster.has(UP)
    cluster.pods.clear()
    assert (taskq("cluster", "resize", "3").exit_code, cluster.steps) == (0, ADD[1:3])


def test_a_volume_of_another_cluster_is_named(cluster: Cluster, taskq: Any) -> None:
    cluster.has(UP)
    cluster.pods["q-2"] = "former"
    failed = taskq("cluster", "resize", "3")
    assert (failed.exit_code, cluster.steps) == (1, [])
    assert "kubectl delete pvc/data-q-2 pod/q-2" in failed.stderr


def test_two_runs_with_different_counts_do_not_fight(cluster: Cluster, taskq: Any) -> None:
    cluster.has(f"{UP} {UP} {UP}")
    cluster.after = lambda: cluster.roles.pop("q-3", None)
    failed = taskq("cluster", "resize", "5")
    assert (failed.exit_code, cluster.steps) == (1, ADD[3:4])


def test_after_ctrl_c_it_goes_on(cluster: Cluster, taskq: Any) -> None:
    def interrupt() -> None:
        if cluster.steps:
            raise KeyboardInterrupt

    cluster.has(f"{UP} {UP} {UP} {UP} {UP}")
    cluster.after = interrupt
    assert taskq("cluster", "resize", "3").exit_code == 130
    cluster.after = lambda: None
    assert taskq("cluster", "resize", "3").stdout.startswith("Removed q-3.")


def test_a_cluster_that_is_still_starting_is_waited_for(
    cluster: Cluster, fake: Any, taskq: Any
) -> None:
    def call(command: Any) -> Any:
        if time.monotonic() < 300:
            raise ConnectionFailed("refused")
        return cluster.call(command)

    cluster.has(UP)
    fake.answers["call"] = call
    assert (taskq("cluster", "resize", "3").exit_code, cluster.steps) == (0, ADD[1:3])


@pytest.mark.parametrize(
    ("error", "members", "pods", "code"),
    [
        (None, 3, 5, 0),
        (None, 5, 3, 0),
        (None, 5, 5, 1),
        (None, 7, 3, 1),
        (ConnectionFailed("refused"), 3, 3, 0),
        (ConnectionFailed("refused"), 3, 5, 3),
        (PermissionDenied(ErrorCode.UNAUTHENTICATED, "unknown key"), 3, 3, 0),
        (PermissionDenied(ErrorCode.UNAUTHENTICATED, "unknown key"), 3, 5, 1),
    ],
)
def test_a_broken_cluster_holds_up_only_what_may_take_the_pod_of_a_member(
    cluster: Cluster, fake: Any, taskq: Any, *, error: Any, members: int, pods: int, code: int
) -> None:
    cluster.has(" ".join([UP, *[DOWN] * (members - 1)]))
    cluster.leader, cluster.pods = "", {f"q-{number}": "ours" for number in range(pods)}
    fake.answers["call"] = error or cluster.call
    assert taskq("cluster", "resize", "3", "--only-remove", "--name", "q").exit_code == code


@pytest.mark.parametrize("arguments", ["0", "three", "3 --address q:1", "3 --address {node}"])
def test_invalid_arguments(taskq: Any, arguments: str) -> None:
    assert taskq("cluster", "resize", *arguments.split()).exit_code == 2


@pytest.mark.parametrize("configured", [[], ["q-3", "q-4"]])
def test_raft_peers_is_advised_only_if_new_pods_lack_a_member(
    cluster: Cluster, taskq: Any, configured: list[str]
) -> None:
    cluster.has("leader follower follower")
    cluster.configured = configured
    shown = taskq("cluster", "resize", "5")
    assert shown.exit_code == 0, shown.output
    assert ("raft.peers" in shown.stdout) is not bool(configured)


def test_a_rollback_to_tls_is_refused_while_nodes_run_without(
    cluster: Cluster, fake: Any, taskq: Any
) -> None:
    def refuse(_command: Any) -> None:
        raise ConnectionFailed(f"q:6379: {NO_TLS}")

    fake.answers["call"] = refuse
    failed = taskq("cluster", "resize", "5", "--only-remove", "--name", "q")
    assert failed.exit_code == 1
    assert "stop all nodes first" in failed.stderr
