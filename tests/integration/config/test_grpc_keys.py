"""The keys of the gRPC port in the group `api`."""

import socket
from pathlib import Path

import pytest

from tests.integration.config.live_node import LOCAL
from tests.integration.config.tested_keys import acts
from tests.integration.gateway.grpc_node import grpc_node
from tests.nodes import options, outcome, serving_node


@acts("api.enable_grpc", "api.grpc_port")
@pytest.mark.slow
def test_a_port_that_was_set_and_is_in_use_is_an_error(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        settings = {"api.enable_grpc": "true", "api.grpc_port": port}
        status, said = outcome(*options(LOCAL | settings), folder=tmp_path)
        assert status == 1
        assert (
            f"port {port} on 127.0.0.1 is in use by another program: change api.grpc_port" in said
        )
        with serving_node(tmp_path, {**settings, "api.enable_grpc": "false"}) as node:
            assert node.addresses()["grpc"] == ""
    with grpc_node(tmp_path, {"api.grpc_port": port}) as (node, _):
        assert node.addresses()["grpc"] == f"127.0.0.1:{port}"
        other = {**LOCAL, **settings, "persistence.data_dir": tmp_path / "other"}
        status, said = outcome(*options(other))
        assert (status, "change api.grpc_port" in said) == (1, True)
