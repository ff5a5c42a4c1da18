"""A copy of a member knows the others, and listens beside the true one."""

from chaos.live.copy_faults import peers_of_copy


def test_only_its_own_address_differs() -> None:
    addresses = {"n1": "198.18.0.1:7001", "n2": "198.18.0.2:7002"}
    assert peers_of_copy(addresses, "n2", 8000) == "n1=198.18.0.1:7001,n2=198.18.0.2:8000"
