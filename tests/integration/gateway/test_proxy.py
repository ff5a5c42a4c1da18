"""REST and the page behind real nginx, configured as the manual says; and keys that change."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest

from chaos.live.node import LiveNode
from chaos.ports import free_ports
from tests.integration.gateway.rest_node import REST
from tests.integration.gateway.test_callers import lines
from tests.nodes import bring_up
from tests.waiting import until

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(NGINX is None, reason="no nginx: apt-get install nginx-light"),
]
PAGE = {"Taskq-Page": "1"}
BOSS = {"X-API-Key": "boss"}


class Site(NamedTuple):
    node: LiveNode
    config: Path
    client: httpx.Client


def write_keys(config: Path, *keys: str) -> None:
    hashes = [f"sha256:{sha256(key.encode()).hexdigest()}" for key in keys]
    entries = [{"role": "admin", "hash": one} for one in hashes]
    config.write_text(json.dumps({"auth": {"enabled": True, "api_keys": entries}}))


def replace_keys(site: Site, *keys: str) -> None:
    before = len(lines(site.node, "keys replaced"))
    write_keys(site.config, *keys)
    os.kill(site.node.pid, signal.SIGHUP)
    until(lambda: len(lines(site.node, "keys replaced")) > before, "the keys are replaced")


def nginx_config(folder: Path, port: int, upstream: str) -> Path:
    page = (Path(__file__).parents[3] / "docs" / "reference/rest.md").read_text("utf-8")
    server = "".join(re.findall(r"```nginx\n(.*?)```", page, re.DOTALL))
    server = server.replace("127.0.0.1:8080", upstream).replace("/etc/nginx", str(folder))
    (folder / "taskq.users").write_text("ops:{PLAIN}sesame\n")
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {folder}/nginx.pid; events {{}} http {{"
        f" access_log off; {temporary} server {{ listen 127.0.0.1:{port}; {server} }} }}"
    )
    return folder / "nginx.conf"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder, (port,) = tmp_path_factory.mktemp("proxy"), free_ports(1)
    write_keys(folder / "taskq.yaml", "boss")

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    assert NGINX is not None
    given = {**REST, "api.trusted_proxies": "127.0.0.1"}
    with LiveNode(folder, given) as node:
        node.config = folder / "taskq.yaml"
        bring_up(node)
        config = nginx_config(folder, port, node.addresses()["rest"])
        with (
            subprocess.Popen([NGINX, "-e", folder / "nginx.log", "-c", config]) as nginx,
            httpx.Client(
                base_url=f"http://127.0.0.1:{port}/taskq",
                auth=("ops", "sesame"),
                transport=httpx.HTTPTransport(local_address="127.0.0.7"),
                timeout=20,
            ) as client,
        ):
            try:
                until(listens, "nginx listens")
                yield Site(node, folder / "taskq.yaml", client)
            finally:
                nginx.terminate()


def test_links_lead_through_the_proxy(site: Site) -> None:
    client = site.client
    made = [client.post("/v1/queues/links/tasks", headers=BOSS) for _ in range(2)]
    where = made[0].url.join(made[0].headers["Location"])
    assert client.get(where, headers=BOSS).json()["queue"] == "links"
    first = client.get("/v1/tasks?queue=links&limit=1", headers=BOSS)
    assert client.get(first.url.join(first.links["next"]["url"]), headers=BOSS).json()["tasks"]
    assert client.get("/openapi.json").json()["servers"] == [{"url": "/taskq"}]


def test_the_audit_log_names_the_client(site: Site) -> None:
    sent = {**BOSS, "X-Forwarded-For": "192.0.2.1"}
    assert site.client.put("/v1/queues/audited", headers=sent).is_success
    (line,) = until(lambda: lines(site.node, "CreateQueue"), "the line is written")
    assert line["client"] == "127.0.0.7:0"


def test_a_large_body_without_a_key_gets_its_answer(site: Site) -> None:
    answer = site.client.post("/v1/queues/q/tasks", content=bytes(8 << 20))
    assert answer.status_code == 401
    assert "X-API-Key" in answer.json()["detail"]


def test_output_is_not_held_back(site: Site) -> None:
    client = site.client
    path = f"/v1/tasks/{client.post('/v1/queues/live/tasks', headers=BOSS).json()['task_id']}"
    (run,) = client.post("/v1/queues/live/claims", headers=BOSS).json()["tasks"]
    replace_keys(site, "boss", "guest")
    with client.stream("GET", f"{path}/stream", headers={"X-API-Key": "guest"}) as stream:
        told = {"sequence": 1, "pieces": ["word"]}
        client.post(f"/v1/claims/{run['claim']}/write", json=told, headers=BOSS).raise_for_status()
        arriving = stream.iter_lines()
        assert any("word" in line for line in arriving)
        replace_keys(site, "boss")
        assert "event: end" not in list(arriving)  # it ends before the task


def test_a_revoked_key_is_out_everywhere(site: Site) -> None:
    client, guest = site.client, {"X-API-Key": "guest"}
    replace_keys(site, "boss", "guest")  # the gateway was started without it
    assert client.post("/page/session", json={"key": "guest"}, headers=PAGE).status_code == 200
    assert client.get("/page/view/overview", headers=PAGE).status_code == 200
    with (
        ThreadPoolExecutor(1) as pool,
        client.stream("GET", "/v1/events?queue=quiet", headers=guest) as stream,
    ):
        claim = pool.submit(
            client.post, "/v1/queues/quiet/claims", json={"wait": 60}, headers=guest
        )
        until(lambda: client.get("/v1/workers", headers=BOSS).json()["workers"], "the claim waits")
        replace_keys(site, "boss")
        assert stream.read().startswith(b"retry:")  # it ends
        assert claim.result().status_code == 401
    assert client.get("/page/view/overview", headers=PAGE).status_code == 401
