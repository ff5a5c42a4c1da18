"""The campaign of orders with declared undos, in two waves."""

from pathlib import Path

import pytest

from chaos.orders.campaign import Run, run_orders

pytestmark = [pytest.mark.thorough, pytest.mark.slow, pytest.mark.timeout(300)]


async def test_each_order_is_shipped_and_paid_or_neither(tmp_path: Path) -> None:
    run = Run(100, tmp_path)
    await run_orders(run)
    assert run.violations == []
    for name in ("shipped", "not shipped", "dead with undos pending", "redrives from a step"):
        assert run.counts[name] > 0
    assert run.counts["redrives with the old keys"] > 0
