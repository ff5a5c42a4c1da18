"""The simulator deletes trees of workflows, and erases their data, under faults."""

from unittest.mock import patch

import pytest

from chaos.sim import process
from chaos.sim.seed import DELETIONS, run_seed
from taskq.machine.steps import descendants

pytestmark = pytest.mark.slow


def test_promises_are_kept_while_nodes_erase_deleted_workflows() -> None:
    with patch.object(process, "is_compacting", lambda _: True):
        outcome = run_seed(9, load=DELETIONS)
    assert not outcome.broken
    assert outcome.counts["workflows deleted"] > 0
    assert outcome.counts["deleted data erased"] > 0


@pytest.mark.pure
def test_a_build_that_forgets_children_at_a_restart_is_caught() -> None:
    with patch.object(descendants, "keep_child", lambda *_: None):
        outcome = run_seed(9, [], nodes=3, founders=0, load=DELETIONS)
    assert "has outlasted its workflow" in outcome.broken
