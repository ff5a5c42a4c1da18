"""Provides the container engine and the image. Without an engine, the tests are skipped."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import docker
import pytest
from docker.errors import DockerException, NotFound
from docker.models.containers import Container

ROOT = Path(__file__).parents[3]
IMAGE = "taskq:test"


@pytest.fixture(scope="session", autouse=True)
def engine() -> Iterator[Any]:
    """Provides a client of the Docker engine."""
    try:
        client = docker.from_env()
        client.ping()
    except DockerException as error:
        pytest.skip(
            f"no Docker engine answers (as root, chaos/docker-engine.sh makes one): {error}"
        )
    yield client
    client.close()


@pytest.fixture(scope="session")
def image(engine: Any) -> str:
    """Builds the image from the current sources, and provides its name."""
    result = subprocess.run([ROOT / ".ci/image", IMAGE], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout[-2000:] + result.stderr[-2000:]
    return IMAGE


@pytest.fixture
def container(engine: Any, image: str) -> Iterator[Callable[..., Container]]:
    """Provides a function that starts a read-only container without privileges.

    Its `options` are passed to the engine. The containers and their volumes are removed after the
    test.
    """
    containers: list[Container] = []

    def start(*command: str, **options: Any) -> Container:
        defaults = {"read_only": True, "cap_drop": ["ALL"], "security_opt": ["no-new-privileges"]}
        created = engine.containers.create(image, list(command), **{**defaults, **options})
        containers.append(created)
        created.start()
        return created

    yield start
    for created in containers:
        with contextlib.suppress(NotFound):  # The test may have removed it.
            created.remove(force=True, v=True)
