"""`taskq cancel` with more ids than it sends at once."""

import json
from typing import Any
from uuid import uuid4

from taskq.cli.tasks.cancelling import BATCH_COUNT
from taskq.testing import Broker


def test_each_id_gets_its_answer_in_order_despite_an_unknown_id(broker: Broker, taskq: Any) -> None:
    client = broker.client()
    handles = client.submit_many([{"queue": "q"}] * (BATCH_COUNT + 2))
    first, *others = (str(handle.id) for handle in handles)
    unknown = str(uuid4())

    outcome = taskq("cancel", "--json", first, unknown, *others)

    assert outcome.exit_code == 1
    document = json.loads(outcome.stdout)
    assert [task["id"] for task in document["tasks"]] == [first, *others]
    assert {task["state"] for task in document["tasks"]} == {"cancelled"}
    assert list(document["errors"]) == [unknown]
    assert client.count(state="cancelled").count == len(handles)
