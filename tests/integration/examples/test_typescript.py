"""examples/typescript, with a generated client, against a node with TLS and keys."""

import shutil
import subprocess
import sys

import httpx
import pytest

from tests.integration.examples.conftest import EXAMPLES
from tests.integration.gateway.rest_node import REST
from tests.integration.gateway.test_callers import auth, bearer
from tests.integration.tls.files import Files
from tests.nodes import clean_environment, serving_node
from tests.waiting import until


@pytest.mark.slow
@pytest.mark.timeout(180)  # it installs the generator and the compiler
@pytest.mark.skipif(shutil.which("npm") is None, reason="npm is not installed: NOT tested")
def test_a_task_runs_once_and_hidden_and_python_joins_it(tmp_path):
    folder, files = shutil.copytree(EXAMPLES / "typescript", tmp_path / "example"), Files(tmp_path)
    keys = auth({role: (role, "shop") for role in ("producer", "worker")})
    with serving_node(tmp_path, REST | keys | files.api("node1")) as node:
        base, broker = f"https://{node.addresses()['rest']}", node.addresses()["broker"]
        own = {
            "TASKQ_REST": base,
            "TASKQ_KEY": "producer",
            "TASKQ_URL": f"taskqs://producer@{broker}",
        }
        trust = dict.fromkeys(("TASKQ_CA_FILE", "NODE_EXTRA_CA_CERTS"), str(files.ca))
        environment = clean_environment(own | trust)

        def run(*words, env=environment):
            done = subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        work = [
            sys.executable,
            "-m",
            "taskq.cli",
            "worker",
            "shop:app",
            "--url",
            f"taskqs://worker@{broker}",
        ]
        with (
            httpx.Client(base_url=base, verify=files.context(), headers=bearer("producer")) as rest,
            subprocess.Popen(work, cwd=folder, env=environment) as worker,
        ):
            try:
                run("npm", "install", "--no-audit", "--no-fund", "--prefer-offline", env=None)
                until(lambda: rest.get("/v1/functions").json()["functions"])
                (folder / "openapi.json").write_bytes(
                    rest.get("/v1/functions/openapi.json").content
                )
                run("npm", "run", "generate")
                shown = run("npm", "start", "--silent")
            finally:
                worker.terminate()
            assert f"--silent\n{shown}```" in (folder / "README.md").read_text("utf-8")
            joined = run(sys.executable, "-c", "import shop; print(shop.charge.submit(17, '').id)")
            (task,) = rest.get("/v1/tasks?name=shop.charge").json()["tasks"]
            assert (task["task_id"], task["attempt"], task["max_retries"]) == (joined.strip(), 1, 0)
            assert rest.get(f"/v1/tasks/{task['task_id']}/details").json()["payload_hidden"]
