"""The dashboard on a cluster at work: a real Prometheus answers every query of every panel."""

import shutil
from pathlib import Path

import pytest

from tests.integration.deploy.panels import series_counts
from tests.integration.deploy.rendering import no_kubectl

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

# What is true while the example is at work: one task in ten fails for good; and seconds say nothing
# of a disk in twelve hours, so that alert has to be true for half an hour. Its limit holds work.
MEANT = {"alert TaskqDeadLetters", "alert TaskqDiskFilling", "alert TaskqLimitHoldsWork"}


def test_every_panel_has_something_to_show(tmp_path: Path) -> None:
    if missing := no_kubectl():
        pytest.skip(missing)
    if shutil.which("prometheus") is None:
        pytest.skip("there is no prometheus (Debian: prometheus)")
    found = series_counts(tmp_path)
    alerts = {query for query in found if query.where.startswith("alert")}
    assert [query.where for query in found.keys() - alerts if not found[query]] == []
    assert {query.where for query in alerts if found[query]} <= MEANT, found
