"""CONTRIBUTING's recipe for a command on the wire, followed in a copy of the sources."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from taskq.levels import LEVEL_MAX
from taskq.registry import EXTENSION_CODE, MESSAGES

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
COMMANDS, QUEUE = "taskq/commands.py", "taskq/machine/live/queue.py"
MACHINE = "taskq/machine/machine.py"
SET, GET = sorted(set(range(0x10, EXTENSION_CODE)) - set(MESSAGES))[:2]

CLASSES = f'''

@route("PUT /v1/queues/{{queue}}/lease", "Change the lease of a queue")
@message(
    {SET}, Sort.COMMAND, role=Role.ADMIN, reply=Done, scope=By.QUEUE, since={LEVEL_MAX}, weight=1
)
class SetLease(NamedTuple):
    """Changes the length of a queue's leases."""

    queue: QueueName
    lease_ms: Annotated[int, Duration(1_000, 60_000), "the new length"]


class QueueLease(NamedTuple):
    """The leases of a queue."""

    lease_ms: Annotated[DurationMs, "length of a lease"]
    times: Annotated[int, Int(1, 8), "as in the request"]


@route("GET /v1/queues/{{queue}}/lease/{{times}}", "Show the lease of a queue")
@message({GET}, Sort.READ, role=Role.PRODUCER, reply=QueueLease, scope=By.QUEUE)
class GetLease(NamedTuple):
    """The length of several leases of a queue."""

    queue: QueueName
    times: Annotated[int, Int(1, 8), "how many leases"]
    stale: Stale = False
'''
HANDLERS = """

from taskq.commands import GetLease, QueueLease, SetLease


def set_lease(state: State, command: SetLease) -> Done | Refusal:
    if (queue := state.queues.find(command.queue)) is None:
        return refuse(ErrorCode.NOT_FOUND, f"there is no queue {command.queue}")
    queue.lease_ms = command.lease_ms
    queue.touch()
    return Done()


def get_lease(state: State, question: GetLease, limit: object = None) -> QueueLease:
    queue = state.queues.find(question.queue)
    lease_ms = (queue and queue.lease_ms) or state.settings.lease_ms
    return QueueLease(lease_ms * question.times, question.times)
"""
IMPORT = "from taskq.machine.live.queue import get_lease, set_lease\n"
ROWS = {
    "HANDLERS": "    commands.SetLease: set_lease,\n",
    "QUESTIONS": "    commands.GetLease: get_lease,\n",
}

USE = """
from docs.generate import proto
from tests.integration.gateway import grpc_node
from tests.integration.gateway.rest_node import REST
import httpx

def test_it(tmp_path):
    grpc_node.PROTO.write_text(proto.render())
    pb, stubs = grpc_node.generate(tmp_path / "generated")
    (tmp_path / "node").mkdir()
    with grpc_node.grpc_node(tmp_path / "node", REST) as (node, channel):
        url, stub = f"http://{node.addresses()['rest']}", stubs.TaskqStub(channel)
        assert httpx.put(f"{url}/v1/queues/q").status_code == 204
        assert httpx.put(f"{url}/v1/queues/q/lease", json={"lease": 1.5}).status_code == 204
        assert stub.GetLease(pb.GetLeaseRequest(queue="q", times=2)).lease_ms == 3_000
        stub.SetLease(pb.SetLeaseRequest(queue="q", lease_ms=2_500))
        assert httpx.get(f"{url}/v1/queues/q/lease/3").json() == {"lease": 7.5, "times": 3}
        assert "the new length" in httpx.get(f"{url}/openapi.json").text
    assert "int32 lease_ms = 2;  // the new length" in proto.render()
"""
# The unit tests that check declarations.
CHECKS = (
    "tests/unit/test_registry.py::test_sort_role_and_reply_fit_together",
    "tests/unit/test_registry.py::test_every_message_and_field_is_described",
    "tests/unit/test_registry.py::test_a_name_with_a_unit_has_the_kind_for_it",
    "tests/unit/test_registry.py::test_a_new_command_names_its_feature_level",
    "tests/unit/server/access/test_scope.py::test_every_request_names_its_rule",
    "tests/unit/gateway/rest/test_routes.py::test_every_command_is_a_resource_or_left_out_for_a_reason",
)


@pytest.fixture(scope="module")
def copy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("copy")
    for package in ("taskq", "cluster", "chaos", "docs", "tests"):
        shutil.copytree(ROOT / package, folder / package, ignore=shutil.ignore_patterns("*.so"))
    shutil.copy(ROOT / "pyproject.toml", folder)
    (folder / "tests/integration/gateway/test_use.py").write_text(USE, "utf-8")
    return folder


def follow(copy: Path, before: str = "", after: str = "") -> None:
    """Makes the edits of the recipe. A mistake replaces `before` with `after` in them."""
    added = [CLASSES, *ROWS.values()]
    assert before in "".join(added)
    classes, *rows = (text.replace(before, after, 1) for text in added)
    texts = {path: (ROOT / path).read_text("utf-8") for path in (COMMANDS, QUEUE, MACHINE)}
    texts[COMMANDS] += classes
    texts[QUEUE] += HANDLERS
    texts[MACHINE] = texts[MACHINE].replace(
        "from taskq.machine.", f"{IMPORT}from taskq.machine.", 1
    )
    for table, row in zip(ROWS, rows, strict=True):
        texts[MACHINE] = re.sub(rf"(?m)^{table}:.*{{\n", rf"\g<0>{row}", texts[MACHINE])
    for path, text in texts.items():
        (copy / path).write_text(text, "utf-8")


def errors_of(copy: Path, *tests: str) -> str:
    """The errors that pytest reports in the copy; empty if all tests pass."""
    done = subprocess.run(
        [sys.executable, "-B", "-m", "pytest", "-q", "--tb=short", *tests],
        cwd=copy,
        env={**os.environ, "TASKQ_BUILD": "pure", "PYTHONPATH": str(copy)},
        capture_output=True,
        text=True,
    )
    said = done.stdout + done.stderr
    return ("\n".join(re.findall(r"(?m)^E .*", said)) or said) if done.returncode else ""


def test_three_files_bring_a_command_and_a_question_to_rest_and_grpc(copy: Path) -> None:
    follow(copy)
    assert errors_of(copy, *CHECKS, "tests/integration/gateway/test_use.py") == ""


@pytest.mark.parametrize(
    ("before", "after", "file"),
    [
        (ROWS["HANDLERS"], "", MACHINE),
        (ROWS["QUESTIONS"], "", MACHINE),
        (f"{SET}, Sort.COMMAND", "0x10, Sort.COMMAND", COMMANDS),
        (", role=Role.ADMIN", "", COMMANDS),
        (", reply=Done", "", COMMANDS),
        (", scope=By.QUEUE", "", COMMANDS),
        ("By.QUEUE", "By.TASK", COMMANDS),
        (f", since={LEVEL_MAX}", "", COMMANDS),
        ('@route("PUT', '# @route("PUT', COMMANDS),
        ("PUT /v1/queues/{queue}/lease", "PUT /v1/queues/{queue}", COMMANDS),
        ("{queue}/lease", "{name}/lease", COMMANDS),
        (', "the new length"', "", COMMANDS),
        (" Duration(1_000, 60_000),", "", COMMANDS),
        ("Duration(", "Int(", COMMANDS),
        ('"""The leases of a queue."""', "", COMMANDS),
        ("    stale: Stale = False\n", "", COMMANDS),
    ],
)
def test_a_forgotten_step_names_its_file(copy: Path, before: str, after: str, file: str) -> None:
    follow(copy, before, after)
    assert file in errors_of(copy, *CHECKS)
