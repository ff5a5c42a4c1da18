"""A node that serves gRPC, and clients generated from `taskq.proto` alone."""

import importlib
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from queue import SimpleQueue
from types import ModuleType
from typing import Any

import grpc
import pytest

from chaos.live.node import LiveNode
from cluster.gateway.grpc import schema
from tests.integration.config.live_node import PATIENCE_SECS
from tests.nodes import serving_node

PROTO = Path(schema.__file__).parent / "taskq.proto"
GRPC = {"api.enable_grpc": "true", "api.grpc_port": 0}


def generate(folder: Path) -> tuple[ModuleType, ModuleType]:
    """Compiles `taskq.proto`, and returns the module of its messages and that of its stubs."""
    from grpc_tools import protoc

    folder.mkdir()
    outputs = [f"--{kind}_out={folder}" for kind in ("python", "grpc_python")]
    exit_code = protoc.main(["protoc", f"-I{PROTO.parent}", *outputs, str(PROTO)])
    assert exit_code == 0
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(str(folder))
        messages = importlib.import_module("taskq_pb2")
        stubs = importlib.import_module("taskq_pb2_grpc")
    for name in ("taskq_pb2", "taskq_pb2_grpc"):
        del sys.modules[name]
    return messages, stubs


@contextmanager
def grpc_node(
    folder: Path, given: Mapping[str, Any] | None = None, secrets: Any = None
) -> Iterator[tuple[LiveNode, grpc.Channel]]:
    """Starts a node, and yields it with a ready channel. `secrets` are credentials for TLS."""
    with serving_node(folder, {**GRPC, **(given or {})}) as node:
        address = node.addresses()["grpc"]
        channel = (
            grpc.secure_channel(address, secrets) if secrets else grpc.insecure_channel(address)
        )
        with channel:
            grpc.channel_ready_future(channel).result(PATIENCE_SECS)
            yield node, channel


class Worker:
    """A worker's stream, on which the test sends requests and receives events."""

    def __init__(self, pb: ModuleType, stub: Any, *queues: str, **begin: Any) -> None:
        self._pb = pb
        self._requests: SimpleQueue[Any] = SimpleQueue()
        self.say(begin=pb.WorkBegin(queues=queues, **begin))
        self.events = stub.Work(iter(self._requests.get, None), timeout=PATIENCE_SECS)

    def say(self, **step: Any) -> None:
        """Sends a request with these fields."""
        self._requests.put(self._pb.WorkRequest(**step))

    def hear(self, kind: str) -> Any:
        """Returns the next event, which must be of this kind."""
        event = next(self.events)
        assert event.WhichOneof("event") == kind, event
        return getattr(event, kind)

    def complete(self, task: Any, result: bytes = b"") -> None:
        """Reports that a task has completed."""
        done = self._pb.TaskResultRequest(
            task_id=task.task_id, token=task.token, ok=True, result=result
        )
        self.say(result=done)

    def leave(self) -> None:
        """Closes the stream cleanly."""
        self._requests.put(None)
