"""The present relay sends the outbox rows that a release has written."""

import pytest

from chaos.live.released import RELEASES
from taskq import Client, outbox
from tests.integration.releases.conftest import output_of

pytestmark = pytest.mark.slow

# The outbox came with 0.3.0.
VERSIONS = [version for version, release in RELEASES.items() if release.level >= 3]
WRITE_ROWS = """
import sqlite3
import taskq
from taskq import outbox

app = taskq.App(queue="shop")
paid = taskq.Signal("paid", int)

@app.workflow(name="order", unique=["number"])
def order(number):
    return paid.wait()

with sqlite3.connect("shop.db") as database:
    outbox.create_table(database)
    outbox.add(database, order.spec(17))
    outbox.add(database, paid.spec(order.spec(17), 250))
"""


@pytest.mark.parametrize("version", VERSIONS)
def test_a_submit_and_its_signal_arrive(version, variables_of, broker, tmp_path):
    output_of(WRITE_ROWS, variables_of(version), broker.url, tmp_path)

    assert outbox.Relay(f"sqlite:///{tmp_path}/shop.db", broker.url).drain() == 2

    with Client(broker.url) as client:
        (order,) = client.tasks(queue="shop")
        assert order.name == "order"
        assert [step.value for step in client.steps.read(order.id).steps] == [b"250"]
