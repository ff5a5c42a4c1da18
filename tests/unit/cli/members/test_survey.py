"""Many nodes tell what they know; one answer is made of it, and it is not that of the blind one."""

from types import SimpleNamespace
from typing import Any

import pytest

from taskq.cli.members import survey
from taskq.cli.members.status import document_of, leader_text, verdict
from taskq.client.network.address import Address, parse_address
from taskq.membership.condition import Condition
from taskq.results import ClusterStatus, MemberRole, MemberView

LEADER, FOLLOWER, GONE = MemberRole.LEADER, MemberRole.FOLLOWER, MemberRole.UNREACHABLE


def member(node_id: str, role: MemberRole, **more: Any) -> MemberView:
    known = {"address": f"{node_id}:6379", **more}
    view = MemberView(node_id, "", role.value, 5, 5, 0, 100, 1 << 40, 1, "")
    return view._replace(**known)


def told(node_id: str, leader: str, *members: MemberView, **more: Any) -> ClusterStatus:
    return ClusterStatus(node_id, leader, 3, 5, 5, "c", 1000, [*members])._replace(**more)


def told_by_blind(condition: str = "") -> ClusterStatus:
    """What n1 knows, to which nobody speaks; it may be in a later term."""
    gone = [member(one, GONE, address="", condition=condition) for one in ("n2", "n3")]
    return told("n1", "", member("n1", FOLLOWER), *gone, term=9)


SERVING = told(
    *("n2", "n2"), member("n1", GONE, address=""), member("n2", LEADER), member("n3", FOLLOWER)
)


def asked(
    monkeypatch: pytest.MonkeyPatch, first: ClusterStatus, url: str = "", **answers: Any
) -> survey.Survey:
    found: dict[Address, Any] = {parse_address(one): status for one, status in answers.items()}
    monkeypatch.setattr(survey, "ask_all", lambda *_: found)
    channel = SimpleNamespace(addresses=[parse_address(one) for one in url.split() or answers])
    client = SimpleNamespace(core=SimpleNamespace(channel=channel))
    return survey.survey(client, first)  # type: ignore[arg-type]


def said(found: survey.Survey) -> str:
    members = [MemberView(*one) for one in found.status.members]
    return verdict(found.status, members, found.unasked, found.silent)


def test_who_serves_counts_more_than_who_hears_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    found = asked(monkeypatch, told_by_blind(), n1=told_by_blind(), n2=SERVING, n3=None)
    assert found.status.leader == "n2"
    first = MemberView(*found.status.members[0])
    assert (first.role, first.address) == ("unreachable", "n1:6379")
    assert first.state.startswith("is reachable from here, but cannot reach n2")
    assert said(found) == "2 of 3 nodes are healthy; the cluster stops if one more fails."


def test_a_node_that_answers_is_not_said_to_be_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    silent = {"condition": "silent", "state": "not heard for 7 s, ...: it may be frozen"}
    leader = told("n2", "n2", member("n1", GONE, **silent), *SERVING.members[1:])
    found = asked(monkeypatch, leader, n1=told_by_blind(), n2=leader)
    assert "frozen" not in MemberView(*found.status.members[0]).state
    found = asked(monkeypatch, leader, n1=None, n2=leader)
    assert "frozen" in MemberView(*found.status.members[0]).state


def test_losing_data_is_offered_when_all_were_asked_and_nothing_else_is_known(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = asked(monkeypatch, told_by_blind(), n1=told_by_blind(), n2=None, n3=None)
    assert "taskq cluster recover" in said(found)
    found = asked(monkeypatch, told_by_blind(), n1=told_by_blind())
    assert "recover" not in said(found)
    assert "n2 and n3 were not queried" in said(found)
    blind = told_by_blind(Condition.OTHER_SECRET.value)
    found = asked(monkeypatch, blind, n1=blind, n2=None, n3=None)
    assert "recover" not in said(found)


def test_nodes_that_are_there_count_though_nobody_leads(monkeypatch: pytest.MonkeyPatch) -> None:
    second = told("n2", "", member("n1", GONE), member("n2", FOLLOWER), member("n3", GONE))
    found = asked(monkeypatch, told_by_blind(), n1=told_by_blind(), n2=second, n3=None)
    assert said(found).startswith("NO LEADER: requests are waiting. 2 of 3 nodes available")
    assert "recover" not in said(found)


def test_members_that_could_not_be_asked_may_have_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    # The second node reaches another member, but not that member's leader.
    half = told("n1", "", member("n1", FOLLOWER), member("n2", FOLLOWER), member("n3", GONE))
    for own in (told_by_blind(), told_by_blind(Condition.OTHER_SECRET.value), half):
        found = asked(monkeypatch, own, n1=own, n2=None, n3=None)
        assert said(found).startswith("LEADER UNKNOWN: n1 knows no leader")
        assert "n2 and n3 could not be asked" in said(found)
        assert leader_text(found.status, found.silent) == "unknown"
        assert document_of(found.status, found.silent)["leader_unknown"]
    # As `taskq top` and the web page show it.
    blind = told_by_blind()
    assert verdict(blind, list(blind.members)).startswith("LEADER UNKNOWN")
    empty = blind._replace(cluster_id="")
    assert "may have a cluster already" in said(asked(monkeypatch, empty, n1=empty))


def test_a_copy_and_a_node_of_another_cluster_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = told("n2", "n2", *(member(one, FOLLOWER) for one in ("n1", "n3")), member("n2", LEADER))
    copy = told("n1", "", member("n1", FOLLOWER, address="copy:6379"))
    stranger = told("n7", "n7", member("n7", LEADER), cluster_id="other", term=99)
    true = told("n1", "n2", *whole.members)
    found = asked(monkeypatch, whole, n1=true, n2=whole, copy=copy, n7=stranger)
    assert found.status.leader == "n2"
    assert found.remarks == [
        "n7 at n7:6379 belongs to another cluster, other.",
        "n1 is running twice: stop the duplicate at copy:6379.",
    ]


@pytest.mark.parametrize(
    "wrong",
    [
        {"heard_ms_ago": 120_000},
        {"lag": 5_000, "match_index": 7},
        {"condition": "behind"},
        {"condition": "disk_full"},
        {"condition": "receiving"},
        {"role": "unreachable"},
    ],
)
def test_only_members_to_rely_on_are_counted(
    monkeypatch: pytest.MonkeyPatch, wrong: dict[str, Any]
) -> None:
    members = [member("n1", FOLLOWER), member("n2", LEADER), member("n3", FOLLOWER)]
    whole = told("n2", "n2", *members)
    assert said(asked(monkeypatch, whole, n2=whole)).startswith("All 3 nodes are healthy")
    members[2] = members[2]._replace(**wrong)
    partly = told("n2", "n2", *members)
    found = asked(monkeypatch, partly, n2=partly)
    assert said(found) == "2 of 3 nodes are healthy; the cluster stops if one more fails."


async def test_the_name_of_a_healthy_member_is_not_waited_for_nor_believed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n3 has moved, and a node of another cluster has its old address."""
    first = SERVING._replace(members=[member("n1", GONE), *SERVING.members[1:]])
    waited: dict[str, float] = {}

    async def ask(_: Any, address: Address, secs: float) -> ClusterStatus | None:
        waited[address.host] = secs
        return told("n3", "n3", cluster_id="other") if address.host == "n3" else None

    monkeypatch.setattr(survey, "_ask", ask)
    channel: Any = SimpleNamespace(addresses=[parse_address("n2:6379")])
    assert not any((await survey._ask_all(channel, first)).values())
    assert [host for host, secs in waited.items() if secs < survey.ANSWER_SECS] == ["n3"]


@pytest.mark.parametrize("seen_as", [FOLLOWER, MemberRole.LEARNER])
def test_added_members_that_lost_their_disks_stay_members(
    monkeypatch: pytest.MonkeyPatch, seen_as: MemberRole
) -> None:
    """After a restore, n1 founded the cluster alone. n2 and n3 have only its first entry."""
    n1 = told("n1", "", member("n1", FOLLOWER), member("n2", seen_as), member("n3", seen_as))
    empty = {
        one: told(
            *(one, "", member("n1", FOLLOWER)),
            member(one, MemberRole.LEARNER, state="no member yet"),
            commit_index=1,
        )
        for one in ("n2", "n3")
    }
    text = said(asked(monkeypatch, n1, n1=n1, **empty))
    if seen_as == FOLLOWER:
        assert "1 of 3 nodes available; 2 must" in text
        assert "n2 lost its log" in text
        assert "taskq cluster recover" in text
    else:
        assert "1 of 1 nodes available" in text


def test_running_members_with_one_address_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    same = {"address": "n1:6379"}
    members = member("n1", LEADER), member("n2", FOLLOWER, **same), member("n3", GONE, **same)
    leader = told("n1", "n1", *members)
    (remark,) = asked(monkeypatch, leader, n1=leader).remarks
    assert remark.startswith("n1 and n2 advertise the same address, n1:6379: set broker.advertise")


@pytest.mark.parametrize("there", ["", "n1", "n2"])
def test_a_member_that_is_not_at_its_address_is_named(
    monkeypatch: pytest.MonkeyPatch, there: str
) -> None:
    members = member("n1", LEADER), member("n2", FOLLOWER, address="other:6379"), member("n3", GONE)
    nodes = {one: told(one, "n1", *members) for one in ("n1", "n2")}
    answers = {**nodes, "n3": None, "other": nodes.get(there)}
    remarks = asked(monkeypatch, nodes["n1"], "n1 n2 n3", **answers).remarks
    wrong = "n2 answers at n2:6379, but not at other:6379, which it advertises"
    assert [one.partition(".")[0] for one in remarks] == ([] if there == "n2" else [wrong])
    assert asked(monkeypatch, nodes["n1"], "n2", **answers).remarks == []
