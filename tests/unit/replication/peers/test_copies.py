"""A restarted node gets in at once; a copy that runs beside it is turned away."""

import random

from cluster.replication.peers.copies import LIVELY_SECS, Admittance, Copies

TRUE, COPY, RESTARTED = b"true", b"copy", b"restarted"


class Port:
    """One member's port: who is connected as n1, and which process it finds at n1's address."""

    def __init__(self, found: bytes | None = TRUE) -> None:
        self.found = found
        self.present: bytes | None = None
        self.heard_at = 0.0
        self.now = 0.0
        self.copies = Copies(lambda _: self.found)

    def come(self, process: bytes) -> Admittance:
        place = self.copies.judge("n1", process, self.present, self.heard_at, self.now)
        if place is Admittance.ADMITTED:
            self.present, self.heard_at = process, self.now
        return place


def test_a_restarted_node_is_let_in_at_once() -> None:
    port = Port()
    port.come(TRUE)
    port.present = port.found = None  # its connections closed when it ended
    assert port.come(RESTARTED) is Admittance.ADMITTED
    port.found = RESTARTED
    assert port.come(b"once more, found at the address before the old connection closed") is (
        Admittance.WAITS
    )


def test_a_node_that_vanished_without_a_word_is_replaced_when_it_is_silent_or_found() -> None:
    port = Port()
    port.come(TRUE)
    assert port.come(RESTARTED) is Admittance.WAITS
    port.now = LIVELY_SECS
    assert port.come(RESTARTED) is Admittance.ADMITTED
    port = Port()
    port.come(TRUE)
    port.found = RESTARTED  # dialled at the node's address
    assert port.come(RESTARTED) is Admittance.ADMITTED


def test_a_copy_never_takes_the_place_of_the_node_at_the_address() -> None:
    port = Port()
    port.come(TRUE)
    assert port.come(COPY) is Admittance.WAITS
    port.now = port.heard_at = 0.3
    assert port.come(COPY) is Admittance.COPY
    port.present = port.found = None  # the true one restarts
    assert port.come(COPY) is Admittance.COPY
    assert port.come(RESTARTED) is Admittance.ADMITTED


def test_a_node_and_its_copy_do_not_disconnect_each_other_for_ever_in_any_order() -> None:
    for seed in range(200):
        draw = random.Random(seed)
        port = Port(draw.choice([TRUE, None]))
        changes = 0
        for _ in range(300):
            port.now += draw.uniform(0.0, 0.3)
            if draw.random() < 0.3:
                port.heard_at = port.now
            before = port.present
            coming = draw.choice([one for one in (TRUE, COPY) if one != before])
            port.come(coming)
            changes += port.present != before
        assert changes <= 4, seed
        assert port.found in (None, port.present), seed
