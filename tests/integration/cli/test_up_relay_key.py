"""`taskq up` relays an outbox with a key of its own, whatever the worker's key may do."""

import json
import sqlite3
from contextlib import closing

import pytest

import taskq
from taskq import outbox
from taskq.client.network.credential import hash_of
from tests.integration.cli.deployed_site import DeployedSite

APP = """
import os, taskq
app = taskq.App(queue="shop")

@app.task
def inspect():
    try:
        app.client.submit("billing", b"")
    except taskq.PermissionDenied:
        print("may not submit; sees", [name for name in os.environ if "RELAY" in name], flush=True)
"""


@pytest.mark.slow
def test_a_worker_key_strands_no_row_and_gains_no_rights(tmp_path):
    app = taskq.App("taskq://127.0.0.1:1", queue="shop")
    inspect = app.task(name="shop.inspect")(lambda: None)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        outbox.create_table(database)
        outbox.add(database, inspect.spec())
        database.commit()
    keys = json.dumps([{"role": "worker", "queues": "shop", "hash": hash_of("key")}])
    variables = {"TASKQ_AUTH__ENABLED": "true", "TASKQ_AUTH__API_KEYS": keys}
    options = ["--concurrency=1", f"--outbox=sqlite:///{tmp_path}/shop.db"]
    with closing(DeployedSite(tmp_path)) as site:
        site.write("r1", {"shop.py": APP})
        site.start("r1", "shop:app", *options, TASKQ_API_KEY="key", **variables)
        site.wait_for_log("may not submit; sees []")
