"""The previous release opens a repaired folder, and runs no task without its payload."""

import pytest

from cluster.replication.offline.repairing import repair
from taskq.machine.records import keys
from tests.integration.storage.damaged_broker import accept
from tests.integration.storage.test_mending import StoppedBroker, payload_of, run_remaining_tasks


@pytest.mark.slow
def test_the_previous_release_serves_a_recounted_state(tmp_path, variables_of):
    broker = StoppedBroker(tmp_path / "data", level=6)
    broker.submit(1, 2, 3)
    broker.shorten_log()
    broker.overwrite(keys.READY)
    broker.flip_payload(2)
    repair(broker.path, accept)

    payloads = run_remaining_tasks(tmp_path, environment=variables_of("0.6.0"))
    assert payloads == [payload_of(1), payload_of(3)]
