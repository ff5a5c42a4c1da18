"""The functions that a release's worker has published can be called on the present node."""

from contextlib import closing

import httpx
import pytest

from tests.integration.app.lab import Lab
from tests.integration.gateway.rest_node import REST, rest_node
from tests.nodes import serving_node
from tests.waiting import until

pytestmark = pytest.mark.slow

PROGRAM = """
app = taskq.App()

@app.task(name="double")
def double(number: int) -> int:
    return 2 * number
"""
PATH = "/v1/queues/default/functions/double"


@pytest.mark.parametrize("version", ["0.4.0", "0.5.0", "0.6.0"])
def test_a_stored_function_is_called_before_a_new_worker_starts(version, variables_of, tmp_path):
    old = variables_of(version)
    home = tmp_path / "node"
    with serving_node(home, REST, environment=old) as node, closing(Lab(tmp_path, node.url)) as lab:
        lab.write(shop=PROGRAM)
        lab.work("shop:app", "--executor=thread", **old)
        url = f"http://{node.addresses()['rest']}{PATH}"
        until(lambda: httpx.get(url, timeout=30).is_success, within_secs=30)

    with rest_node(home) as (node, rest), closing(Lab(tmp_path, node.url)) as lab:
        refused = rest.post(PATH, json={"kwargs": {"amount": 21}})
        assert refused.is_client_error
        submitted = rest.post(PATH, json={"kwargs": {"number": 21}})
        assert submitted.is_success, submitted.text
        lab.work("shop:app", "--executor=thread")
        assert lab.client.result(submitted.json()["task_id"], timeout=30) == b"42"
