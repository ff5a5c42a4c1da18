"""Which cluster a client works with, whatever answers at its addresses."""

import pytest

from taskq.client.network.address import Address
from taskq.client.network.known_cluster import LOYAL_SECONDS, KnownCluster, OtherCluster

A, B, MEMBER = (Address(host, 6379) for host in ("a", "b", "member"))


def met(cluster_id: str = "red") -> KnownCluster:
    known = KnownCluster()
    known.met(cluster_id)
    return known


def refuses(known: KnownCluster, address: Address, now: float, cluster_id: str = "blue") -> None:
    with pytest.raises(OtherCluster, match="belongs to cluster blue, not to red"):
        known.check(address, cluster_id, now)


def test_the_first_cluster_is_the_known_one() -> None:
    known = KnownCluster()
    known.check(A, "red", 0)
    known.met("")
    assert known.id == "", "its cluster is being founded"
    known.met("red")
    known.check(A, "red", 0)
    known.check(A, "", 0)
    refuses(known, A, 0)


def test_it_moves_at_once_if_all_addresses_belong_to_another_cluster() -> None:
    known = met()
    assert not known.move([A, B], 0), "nobody answered"
    refuses(known, A, 0)
    assert not known.move([A, B], 0)
    refuses(known, B, 0)
    assert known.move([A, B], 0)
    assert known.id == "blue"
    known.check(A, "blue", 0)


def test_it_waits_for_addresses_that_do_not_answer() -> None:
    known = met()
    refuses(known, A, 100)
    assert not known.move([A, B], 100 + LOYAL_SECONDS - 1)
    assert known.move([A, B], 100 + LOYAL_SECONDS)


def test_the_wait_begins_anew_when_the_known_cluster_has_answered() -> None:
    known = met()
    refuses(known, A, 0)
    known.met("red")
    refuses(known, A, LOYAL_SECONDS)
    assert not known.move([A, B], LOYAL_SECONDS)


def test_a_member_that_the_url_does_not_name_counts_when_nobody_else_answers() -> None:
    known = met()
    refuses(known, MEMBER, 0)
    assert not known.move([A], 1)
    assert known.move([A], LOYAL_SECONDS)
    assert known.id == "blue"


def test_each_address_is_told_once(caplog: pytest.LogCaptureFixture) -> None:
    known = met()
    for now in range(5):
        refuses(known, A, now)
    assert len(caplog.messages) == 1
