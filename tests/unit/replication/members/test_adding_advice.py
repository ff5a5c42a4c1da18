"""What operators are told about nodes that are to be added."""

import pytest

from cluster.replication.members.advice import (
    add_command,
    first_usable,
    unreached_text,
    waiting_text,
)
from cluster.replication.peers.handshake import Refused, judge
from cluster.replication.peers.introduction import Introduction


@pytest.mark.parametrize("everywhere", ["0.0.0.0:6380", "[::]:6380"])
def test_an_address_that_nobody_can_connect_to_is_not_advised(everywhere: str) -> None:
    assert first_usable("", everywhere, "n2.peers:6380") == "n2.peers:6380"
    assert add_command("n2", everywhere) == "`taskq cluster add n2 HOST:6380`"
    assert everywhere not in unreached_text("n2.peers:6380", everywhere, "")


def test_a_command_has_nothing_that_a_shell_would_run() -> None:
    assert add_command("n2", "h;reboot:6380") == "`taskq cluster add n2 HOST:PORT`"


def test_many_waiting_nodes_fit_into_a_status() -> None:
    assert waiting_text({}) == ""
    text = waiting_text({f"n{number}": f"h{number}:6380" for number in range(9)})
    assert text.endswith("`taskq cluster add n7 h7:6380`")


def test_a_node_with_the_old_folder_is_told_apart_from_one_that_is_down() -> None:
    blank = Introduction._make([""] * len(Introduction._fields))
    own, old = (blank._replace(node_id=one, cluster_id=one) for one in ("n1", "n2"))
    with pytest.raises(Refused) as refused:
        judge(own, old, wanted="n2", reached="n2")
    for failure in (str(refused.value), refused.value.verdict.name.lower()):
        assert "empty their data folders" in unreached_text("h:6380", "", failure)
    assert unreached_text("h:6380", "", "no answer").endswith("The last attempt: no answer")
