"""Fixtures for Celery. The tests of a file share one node, and each has its own name prefix."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from chaos.live.node import LiveNode
from taskq import Client
from tests.integration.contrib_celery.programs import Programs, make_app
from tests.nodes import serving_node


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveNode]:
    with serving_node(tmp_path_factory.mktemp("node")) as live_node:
        yield live_node


@pytest.fixture
def client(node: LiveNode) -> Iterator[Client]:
    with Client(node.url) as node_client:
        yield node_client


@pytest.fixture
def prefix() -> str:
    return uuid4().hex[:8]


@pytest.fixture
def url(node: LiveNode, prefix: str) -> str:
    return f"{node.url}/{prefix}"


@pytest.fixture
def app(url: str) -> Iterator[Any]:
    with make_app(url) as celery_app:
        yield celery_app


@pytest.fixture
def connection(app: Any) -> Iterator[Any]:
    with app.connection_for_read() as celery_connection:
        yield celery_connection


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with closing(Programs(tmp_path)) as test_programs:
        yield test_programs
