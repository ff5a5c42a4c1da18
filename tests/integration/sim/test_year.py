"""Slow years: real clients and workers live through long outages. The long ones run in CI."""

import pytest

from chaos.sim.year import run_year


@pytest.mark.slow
def test_everybody_is_back_after_outages_of_hours_and_weeks() -> None:
    outcome = run_year(0, days=2, clocks=False)
    assert outcome.broken == "", "python -m chaos.sim.year --seeds 1 --days 2 --no-clocks"
    assert outcome.days >= 2
    assert outcome.counts["errand"] > 2
