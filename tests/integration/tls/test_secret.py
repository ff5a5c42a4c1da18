"""Three nodes and a worker with one Secret of cert-manager, which changes pod by pod."""

import os
import signal
import socket
import ssl
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from grpc_health.v1 import health_pb2, health_pb2_grpc

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from taskq import Client
from taskq.commands import GetCluster
from tests.integration import warm
from tests.integration.tls.cluster import NAMES, PATIENCE_SECS
from tests.integration.tls.files import LOCAL
from tests.integration.tls.secret import Issuer, Secret, mount, raft_settings
from tests.integration.tls.test_cluster import TASKQ
from tests.nodes import ROOT, bring_up
from tests.waiting import until

HOSTS = ["*.peers.localhost", "localhost"]


def make_pod(node: LiveNode) -> None:
    """Lets a member use the files of one Secret on all its ports."""
    name, volume = node.settings["raft.node_id"], node.home / "tls"
    del node.settings["raft.secret"]
    node.settings |= {
        "raft.advertise": f"{LOCAL}:{node.settings['raft.port']}",
        "broker.advertise": f"{name}.peers.localhost:{node.port}",
        **raft_settings(volume),
        "api.enable_tls": True,
        "api.cert_file": volume / "tls.crt",
        "api.key_file": volume / "tls.key",
        "api.client_ca_file": volume / "ca.crt",
    }
    if name == NAMES[0]:
        node.settings |= {f"api.enable_{one}": True for one in ("rest", "grpc")}
        node.settings |= {f"api.{one}_port": 0 for one in ("rest", "grpc")}


def serves(node: LiveNode, secret: Secret, client: Secret, volume: Path) -> bool:
    """Whether the node's ports show the Secret's certificate, and gRPC answers the client."""
    context = ssl.create_default_context(cadata=secret["ca.crt"].decode())
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_cert_chain(mount(volume, client) / "tls.crt", volume / "tls.key")
    context.set_alpn_protocols(["h2", "http/1.1"])
    wanted = x509.load_pem_x509_certificate(secret["tls.crt"])
    at = node.addresses()
    ports = {one: at[one].rpartition(":")[2] for one in ("broker", "rest", "grpc") if at.get(one)}
    for port in (*ports.values(), node.settings["raft.port"]):
        try:
            stream = socket.create_connection((LOCAL, int(port)), PATIENCE_SECS)
            with stream, context.wrap_socket(stream, server_hostname="localhost") as shaken:
                if x509.load_der_x509_certificate(shaken.getpeercert(True) or b"") != wanted:
                    return False
        except OSError:
            return False
    if "grpc" in ports:
        own = grpc.ssl_channel_credentials(secret["ca.crt"], client["tls.key"], client["tls.crt"])
        with grpc.secure_channel(f"localhost:{ports['grpc']}", own) as channel:
            request = health_pb2.HealthCheckRequest()
            health_pb2_grpc.HealthStub(channel).Check(request, timeout=PATIENCE_SECS)
    return True


@pytest.mark.slow
def test_renewed_and_then_signed_by_another_authority(tmp_path: Path) -> None:
    first, second = Issuer("first"), Issuer("below", Issuer("second"), knows_root=False)
    cluster = LiveCluster(tmp_path)
    nodes = list(cluster.nodes.values())
    secret, own = first.secret(HOSTS), mount(tmp_path / "worker", first.secret(["worker"]))
    url = "taskqs://" + ",".join(f"localhost:{node.port}" for node in nodes)
    url += f"?ca_file={own}/ca.crt&cert_file={own}/tls.crt&key_file={own}/tls.key"
    command = [*TASKQ, "worker", "builtins:len", "--queue=q", "--executor=thread", f"--url={url}"]
    with cluster, ExitStack() as stack:
        for node in nodes:
            make_pod(node)
            mount(node.home / "tls", secret)
        bring_up(*nodes)
        assert {"rest", "grpc"} <= {name for name, at in nodes[0].addresses().items() if at}
        log, environment = tmp_path / "worker.log", {**os.environ, "PYTHONPATH": str(ROOT)}
        worker = warm.Popen(command, env=environment, stderr=stack.enter_context(log.open("w")))
        stack.callback(worker.wait)
        stack.callback(worker.kill)
        client = stack.enter_context(Client(url, timeout=PATIENCE_SECS))

        def works() -> None:
            assert client.submit("q", b'{"args": ["four"]}').result(PATIENCE_SECS) == b"4"

        works()
        term = client.call(GetCluster()).term
        for issuer, algorithm in ((first, "RSA"), (second, "ECDSA")):
            secret, other = issuer.secret(HOSTS, algorithm=algorithm), issuer.secret(["other"])
            for node in nodes:
                mount(node.home / "tls", secret)
                if node is not nodes[0]:
                    os.kill(node.pid, signal.SIGHUP)
                until(lambda: serves(node, secret, other, tmp_path / "other"), "new files")  # noqa: B023
                works()
        assert client.call(GetCluster()).term == term

        # The worker's files come last, when it has lost its connection.
        for node in nodes:
            node.kill()
        bring_up(*nodes)
        until(lambda: "is not signed by an authority" in log.read_text(), "the worker says why")
        mount(own, second.secret(["worker"]))
        works()
        assert worker.poll() is None
