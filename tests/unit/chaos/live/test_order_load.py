"""The check of the orders' effects allows retries, and nothing else."""

from pathlib import Path

import pytest

from chaos.live.order_load import wrong_effects
from chaos.orders import ledger
from chaos.orders.ledger import Request


def test_a_poll_reads_only_the_new_and_complete_requests(tmp_path: Path) -> None:
    reader = ledger.Reader(tmp_path)
    ledger.record(tmp_path, Request(0, "charge", "a"))
    with (tmp_path / ledger.FILE_NAME).open("ab", buffering=0) as file:
        file.write(b'[1, "char')
        assert reader.read_new() == [Request(0, "charge", "a")]
        assert reader.read_new() == []
        file.write(b'ge", "b"]\n')
    assert reader.read_new() == [Request(1, "charge", "b")]


def test_a_retry_with_the_same_key_counts_once() -> None:
    actions = ["reserve", "charge", "refund", "refund", "release"]
    requests = [Request(0, action, key=action) for action in actions]
    assert list(wrong_effects(requests, ["cancelled"])) == []


@pytest.mark.parametrize(
    ("outcome", "actions"),
    [
        ("cancelled", ["reserve", "charge", "refund"]),
        ("cancelled", ["reserve", "charge", "refund", "refund", "release"]),
        ("rolled back", ["reserve", "charge", "release", "refund"]),
        ("shipped", ["reserve", "charge", "ship", "refund"]),
        ("shipped", []),
    ],
)
def test_wrong_effects_are_reported(outcome: str, actions: list[str]) -> None:
    requests = [Request(0, action, key=str(index)) for index, action in enumerate(actions)]
    assert list(wrong_effects(requests, [outcome])) == [
        f"order 0 ({outcome}) has the effects {actions}"
    ]
