"""Whatever is sent by the document that the node serves, the answer is one of the document.

schemathesis makes the requests, good and bad. Half of those that name a task, a claim or a worker
get one that is there, so that they reach the state of the cluster. With FUZZ_SHORT=1 each route
gets only a few requests. The document of an app's functions is tried in the same way.
"""

import json
import os
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
import schemathesis
from hypothesis import HealthCheck, settings
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
    status_code_conformance,
)

import taskq
from cluster.gateway.rest.functions_openapi import Document
from cluster.gateway.rest.openapi import openapi
from taskq.primitives.slices import finish
from tests.integration.gateway.rest_node import rest_node
from tests.unit.catalogue.apps import published, shop

CHECKS = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
]
IS_SHORT = bool(os.environ.get("FUZZ_SHORT"))
WAIT_SECS = 0.02
WORKER = "0197f0a1-b2c3-7d4e-8f90-a1b2c3d4e5f6"
PUBLICATION = published(shop(queue="typed"))


def document() -> dict[str, Any]:
    """What the node serves, except that no request may wait for long, nor change the members."""
    found = openapi("test")
    paths = {path: one for path, one in found["paths"].items() if "/cluster/" not in path}
    own = Document(found, lambda _: None)
    finish(own.add(PUBLICATION.functions))
    described = json.loads(finish(own.text("")))
    paths = described["paths"] | paths
    found["components"]["schemas"] |= described["components"]["schemas"]
    del paths["/v1/events"], paths["/v1/tasks/{task_id}/stream"]  # they need not end
    for schema in _schemas([paths, found["components"]]):
        if "wait" in schema.get("properties", {}):
            schema["properties"]["wait"]["maximum"] = WAIT_SECS
        if schema.get("name") == "wait":
            schema["schema"]["maximum"] = WAIT_SECS
    return {**found, "paths": paths}


def _schemas(value: Any) -> Iterator[dict[str, Any]]:
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for one in value:
            yield from _schemas(one)


# The phase "coverage" tries every bound of every field, which takes most of the time.
CONFIG = schemathesis.Config.from_dict({"phases": {"coverage": {"enabled": not IS_SHORT}}})
SCHEMA = schemathesis.openapi.from_dict(document(), config=CONFIG)


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[httpx.Client]:
    with rest_node(tmp_path_factory.mktemp("fuzz")) as (node, found):
        with taskq.Client(node.url) as worker:
            worker.call(PUBLICATION)
        found.put(f"/v1/workers/{WORKER}", json={"heartbeat_interval": 3600})
        yield found


def something(client: httpx.Client) -> dict[str, str]:
    """Path parameters that name what is there: a task that runs, or one that is dead."""
    made = client.post("/v1/queues/fuzz/tasks", json={"max_retries": 0, "args": [1]})
    claim = client.post("/v1/queues/fuzz/claims", json={"lease": 60, "wait": 1}).json()["tasks"][0]
    return {"task_id": made.json()["task_id"], "claim": claim["claim"], "worker_id": WORKER}


def ask(case: schemathesis.Case, client: httpx.Client) -> None:
    named = {"task_id", "claim", "worker_id"} & set(case.path_parameters or {})
    if named and len(repr(case.body)) % 2:
        there = something(client)
        case.path_parameters |= {name: there[name] for name in named}
    if isinstance(case.body, dict) and isinstance(case.body.get("wait"), int | float):
        case.body["wait"] = min(case.body["wait"], WAIT_SECS)
    if "wait" in (case.query or {}):
        case.query["wait"] = WAIT_SECS
    case.call_and_validate(base_url=str(client.base_url), checks=CHECKS, timeout=20)


@pytest.mark.slow
@pytest.mark.timeout(600)
@SCHEMA.parametrize()
@settings(max_examples=5 if IS_SHORT else 30, suppress_health_check=list(HealthCheck))
def test_thousands_of_answers_are_documented(case: schemathesis.Case, client: httpx.Client) -> None:
    ask(case, client)
