"""docs/operations/one-machine.md, then growing.md under load. Each machine is a folder.

The blocks of the kind `sh` are tried in tests/integration/deploy and tests/integration/containers.
"""

import json
import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import taskq
from chaos.ports import free_port
from taskq.client.network.credential import hash_of
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import blocks_of
from tests.waiting import until


class Site:
    def __init__(self, reader, root):
        self.ports = {number: {one: free_port() for one in (6379, 6380)} for number in "123"}
        self.readers, self.mails = {}, root / "mails"
        for number, ports in self.ports.items():
            (root / number).mkdir()
            self.readers[number] = reader(
                root / number,
                PATH=beside(),
                TASKQ_URL=f"taskq://127.0.0.1:{ports[6379]}",
                TASKQ_BROKER__PORT=str(ports[6379]),
                TASKQ_RAFT__PORT=str(ports[6380]),
                TASKQ_MONITORING__PROMETHEUS_PORT="0",
                TASKQ_API__REST_PORT="0",
                TASKQ_API__ENABLE_REST=str(number == "1"),
                TASKQ_API__ENABLE_GRPC="false",
                TASKQ_WORKER__CONCURRENCY="2",
            )
        self.home = root / "1"

    def key(self):
        return (self.home / "shop.key").read_text().strip()

    def local(self, text):
        def address(found):
            return f"127.0.0.1:{self.ports[found[1]][int(found[2] or 6379)]}"

        text = text.replace("0.0.0.0", "127.0.0.1").replace("YOUR-SECRET", "s" * 64)
        text = text.replace('{text}")', f'{{text}}", file=open("{self.mails}", "a"), flush=True)')
        return re.sub(r"taskq(\d)\.example\.com(?::(\d+))?", address, text)

    def follow(self, name):
        for kind, body, paragraph in blocks_of((DOCS / "operations" / name).read_text("utf-8")):
            page = f"{paragraph}\n```{kind}\n{self.local(body)}```"
            if kind == "yaml":
                with (self.home / "taskq.yaml").open("a" if "Append" in paragraph else "w") as file:
                    file.write(self.local(body).replace("sha256:...", hash_of(self.key())))
            elif "On each new machine" in paragraph:
                for number in "23":
                    self.copy_to(number)
                    self.readers[number].follow(page)
            elif kind != "sh":
                if "$ taskq reload" in body:  # A reader's first worker is serving by now.
                    until(self.mails.exists)
                self.readers["1"].follow(page)

    def copy_to(self, number):
        folder = self.readers[number].folder
        for name in ("shop.py", "shop.key"):
            shutil.copy(self.home / name, folder)
        text = (self.home / "taskq.yaml").read_text().replace("id: node1", f"id: node{number}")
        advertise = self.local(f"advertise: taskq{number}.example.com")
        (folder / "taskq.yaml").write_text(re.sub("advertise: .*", advertise, text))


def submit_until(done, client):
    """Workflows that sleep through each step of the page."""
    handles = []
    while not done.wait(0.3):
        payload = json.dumps({"args": [f"user{len(handles)}", 2]}).encode()
        headers = {"content-type": "application/json"}
        handles.append(client.submit("shop", payload, name="shop.welcome", headers=headers))
    return handles


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_the_pages(reader, tmp_path):
    site, done = Site(reader, tmp_path), threading.Event()
    site.follow("one-machine.md")
    url = site.local(f"taskq://{site.key()}@taskq1.example.com")  # it must learn of the others
    with taskq.Client(url) as client, ThreadPoolExecutor() as pool:
        load = pool.submit(submit_until, done, client)
        try:
            site.follow("growing.md")
        finally:
            done.set()
        for handle in load.result():
            handle.result(timeout=40)
    users = ["Bob", *(f"user{number}" for number in range(len(load.result())))]
    wanted = [f"To {user}: {text}" for user in users for text in ("Welcome!", "How is it going?")]
    assert sorted(site.mails.read_text().splitlines()) == sorted([*wanted, "To Ann: Welcome!"])
