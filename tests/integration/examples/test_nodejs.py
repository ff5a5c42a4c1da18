"""examples/nodejs: a client that was written from the protocol's page, against real nodes."""

import shutil
import subprocess
import time

import pytest

from taskq import Client, TaskFailed
from taskq.commands import GetCluster
from taskq.results import TaskState
from tests.integration.examples.conftest import Example

pytestmark = pytest.mark.skipif(
    shutil.which("node") is None, reason="Node.js is not installed: examples/nodejs was NOT tested"
)

# Around the ends of each width: the JavaScript side must read them and write what we read.
NUMBERS = [0, 127, 128, 255, 2**16, 2**32 - 1, 2**32, 2**53 - 1, 2**53, 2**63 - 1, -1, -(2**40)]


def test_the_codec_writes_integers_of_any_size_and_no_floats(example: Example) -> None:
    import msgpack

    data = msgpack.packb([NUMBERS, "é" * 40, b"x" * 300, None, True, {"a": -129}]).hex()
    script = (
        "const { encode, decode } = require('./codec');"
        f"console.log(encode(decode(Buffer.from('{data}', 'hex'))).toString('hex'));"
        "try { encode(1.5) } catch (error) { console.log(error.message) }"
    )
    done = subprocess.run(
        ["node", "-e", script], cwd=example.folder, capture_output=True, text=True, timeout=30
    )
    again, refused = done.stdout.splitlines()
    assert msgpack.unpackb(bytes.fromhex(again)) == msgpack.unpackb(bytes.fromhex(data))
    assert refused == "1.5 is no integer that is exact"


@pytest.mark.slow
def test_tasks_are_done_and_go_on_when_the_leader_is_killed(example: Example) -> None:
    up = example.up()
    worker = example.start(example.command("node worker.js"))
    worker.printed("Worker for texts.")

    assert example.run(example.command("node submit.js"))[0] == "HELLO\nWORLD\n"
    failed, _ = example.run("node submit.js lower x")
    assert failed == 'failed: Error: no function is called "lower"\n'

    with Client(example.url) as client:
        slow = client.submit("texts", b"kept", name="slowly")
        assert slow.result(timeout=30) == b"kept"
        assert slow.status().attempt == 1, "its lease was lost: heartbeats did not keep it"
        with pytest.raises(TaskFailed, match="no function"):
            client.submit("texts", b"", name="nothing").result(timeout=30)

        cluster = client.call(GetCluster())
        names = [member[0] for member in cluster.members]
        nodes = dict(zip(names, up.nodes(), strict=True))
        nodes[cluster.leader].kill()
        began = time.monotonic()
        assert example.run("node submit.js upper again")[0] == "AGAIN\n"
        assert time.monotonic() - began < 20
        states = [task.state for task in client.tasks(queue="texts", name="upper")]
        assert states == [TaskState.COMPLETED] * 3
    worker.stop()
