"""REST has every command of the registry, and the document says what the node does."""

import json
from types import SimpleNamespace
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from cluster.gateway.rest.dead_letters import place_for
from cluster.gateway.rest.documents import read_command, write_reply
from cluster.gateway.rest.openapi import fixed_fields, openapi
from taskq import commands
from taskq.commands import ClaimTask, ListTasks, SubmitTask
from taskq.fields import file_of
from taskq.messages import actions, catalogue, flow, mailbox, needed, output, schedules, steps
from taskq.messages.search import ListArguments
from taskq.registry import MESSAGES, ROUTES, Sort
from taskq.results import ClaimedTask

DOCUMENT = openapi("1.2.3")

_BACKUP = "a backup belongs to one connection: `taskq backup`"
# Commands that have no route, and why.
LEFT_OUT = {
    commands.Hello: "it opens a connection; here each request has its key",
    commands.Ping: "it keeps a connection",
    commands.Withdraw: "a client hangs up instead",
    commands.SubmitTasks: "`tasks` in the body of a submit",
    flow.Enqueue: "a submit with terms such as `unique`, or with `atomic`",
    flow.ReturnTasks: "only workers that claim ahead send it",
    needed.FindNeededTask: "only a worker whose runs all wait sends it",
    needed.ClaimById: "only a worker whose runs all wait sends it",
    flow.NoteWait: "only clients inside a worker's run send it",
    **dict.fromkeys(
        (
            steps.PutSteps,
            steps.Wait,
            steps.LoadSteps,
            steps.Restart,
            steps.SendSignal,
            steps.FindReceiver,
            mailbox.DeliverFromRun,
        ),
        "only the run of a workflow sends it",
    ),
    catalogue.PublishFunctions: "only the workers of a Python app can write definitions",
    schedules.DeclareWorker: "DeclareRelease, for the workers of a Python app",
    schedules.ReviewWorker: "it belongs to DeclareWorker",
    commands.ReportDeploy: "only the workers of `taskq up` send it",
    actions.PreviewActions: "it serves the web UI; an action itself reports what it skips",
    actions.ReportShutdownTimeout: "only the workers of a Python app send it",
    commands.ListUnknownTasks: "it serves the web UI; ExplainQueues gives the cause for a queue",
    ListArguments: "it serves the command line; DescribeTask has the same for one task",
    output.WriteValues: "`values` in the body of a write",
    commands.CreateQueue: "PutQueue without caps",
    commands.RunAgain: "it serves workers that prefetch, and the gateway itself",
    commands.Ack: "complete without a result",
    commands.BeginBackup: _BACKUP,
    commands.ReadBackup: _BACKUP,
    commands.EndBackup: _BACKUP,
}


def test_every_command_is_a_resource_or_left_out_for_a_reason() -> None:
    asked = {row.shape for row in MESSAGES.values() if row.sort not in (Sort.INTERNAL, Sort.PUSH)}
    served = {route.command for route in ROUTES}
    for shape in asked - served - LEFT_OUT.keys():
        pytest.fail(f"{shape.__name__} is not in REST: give it a @route in {file_of(shape)}")
    known: dict[tuple[str, str], type] = {}
    for route in ROUTES:
        other = known.setdefault((route.method, route.path), route.command)
        assert other is route.command, (
            f"{route.method} {route.path} is taken twice: change it in {file_of(route.command)}"
            f" or {file_of(other)}"
        )
    assert not served & LEFT_OUT.keys()


@pytest.mark.lengthy
def test_the_document_refers_to_what_is_there() -> None:
    text = json.dumps(DOCUMENT)
    for part in text.split('"$ref": "#/')[1:]:
        found: Any = DOCUMENT
        for name in part.partition('"')[0].split("/"):
            found = found[name]
        assert found
    for schema in DOCUMENT["components"]["schemas"].values():
        Draft202012Validator.check_schema(schema)
    names = [one["operationId"] for path in DOCUMENT["paths"].values() for one in path.values()]
    assert len(names) == len(set(names)) == len(ROUTES) + 3  # events, a call, and its document


def test_the_units_of_people() -> None:
    given = {"delay": 1.5, "run_at": "2026-01-01T01:00:00.25+01:00", "priority": "low"}
    command = read_command(SubmitTask, given, {"queue": "q"})
    assert (command.delay_ms, command.run_at_wall_ms) == (1500, 1_767_225_600_250)
    assert (command.priority, command.id) == (50, None)
    claimed = ClaimedTask(
        bytes(16), 7, "q", "", b"[1]", {}, 150, 1, 30_000, 1_500, 1_767_225_600_000
    )
    document = write_reply(claimed)
    assert document["task_id"] == "00000000-0000-0000-0000-000000000000"
    assert (document["lease"], document["timeout"]) == (30, 1.5)
    assert document["submitted_at"] == "2026-01-01T00:00:00Z"
    assert document["payload"] == [1]


@pytest.mark.parametrize(
    ("payload", "headers", "expected"),
    [
        (b'{"a":1}', {}, {"payload": {"a": 1}}),
        (b"", {}, {"payload": None}),
        (b"no json", {}, {"payload_base64": "bm8ganNvbg=="}),
        (b"NaN", {}, {"payload_base64": "TmFO"}),
        (b"1e999", {}, {"payload_base64": "MWU5OTk="}),
        (b'"\\ud800"', {}, {"payload_base64": "Ilx1ZDgwMCI="}),
        (b"1", {"content-type": "application/octet-stream"}, {"payload_base64": "MQ=="}),
        (b"\x91\x01", {"content-type": "application/msgpack"}, {"payload": [1]}),
        (b"\xc4\x01a", {"content-type": "application/msgpack"}, {"payload_base64": "xAFh"}),
    ],
)
def test_payloads_are_values_if_they_can_be(
    payload: bytes, headers: dict[str, str], expected: dict[str, Any]
) -> None:
    task = ClaimedTask(bytes(16), 7, "q", "", payload, headers, 150, 1, 30_000, None, 1)
    document = write_reply(task)
    assert {name: one for name, one in document.items() if name.startswith("payload")} == expected
    assert "payload_base64" in write_reply(task, as_bytes=True)


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"prioritty": 1}, "prioritty: unknown field; the fields are: task_id, name, priority, "),
        ({"delay": "1"}, "delay: must be a number of seconds"),
        ({"delay": True}, "delay: must be a number of seconds"),
        ({"delay": -1}, "delay: must be a number of seconds from 0 to 315360000"),
        ({"run_at": "2026-01-01"}, "run_at: must be a time from 1970 on, such as"),
        ({"priority": "urgent"}, "priority: must be high, normal, low or an integer"),
        ({"name": 5}, "name: must be a string of 0 to 200 characters"),
        ({"task_id": "x"}, "task_id: must be a UUID"),
        ({"payload": 1, "payload_base64": ""}, "payload, payload_base64: give only one of them"),
        ({"args": 1}, "args: must be an array"),
        ({"args": [], "payload": 1}, "args, kwargs: cannot be combined with payload"),
        ({"payload_base64": "?"}, "payload_base64: must be base64"),
        ({"headers": {"a": 1}}, "headers: must be an object"),
        ({"queue": "other"}, "queue: unknown"),
    ],
)
def test_a_wrong_field_is_named(given: dict[str, Any], said: str) -> None:
    with pytest.raises(ValueError) as raised:  # noqa: PT011  # the text is looked at
        read_command(SubmitTask, given, {"queue": "q"})
    assert str(raised.value).startswith(said)


def test_what_the_schema_of_a_submit_allows() -> None:
    schema = DOCUMENT["components"]["schemas"]["Submit"]
    validator = Draft202012Validator(schema)
    assert validator.is_valid({"args": [1], "delay": 0.5, "priority": "high", "ttl": None})
    assert not validator.is_valid({"queue": "q"})
    assert not validator.is_valid({"delay": -1})


def test_fields_of_the_path_are_not_asked_for_twice() -> None:
    by_path = {(route.method, route.path): route for route in ROUTES}
    assert fixed_fields(by_path["POST", "/v1/queues/{queue}/claims"]) == {"queues"}
    assert {"task_id", "token", "ok"} <= fixed_fields(by_path["POST", "/v1/claims/{claim}/fail"])
    assert {ClaimTask, ListTasks} <= {route.command for route in ROUTES}


def test_what_generators_of_clients_stumble_over() -> None:
    def check(schema: Any) -> None:
        if isinstance(schema, dict):
            assert schema.get("type") != "array" or "items" in schema
            if "default" in schema:
                assert Draft202012Validator(schema).is_valid(schema["default"])
            assert not any("default" in one for one in schema.get("properties", {}).values())
            schema = list(schema.values())
        for inner in schema if isinstance(schema, list) else ():
            check(inner)

    check(DOCUMENT)
    assert "claim" in DOCUMENT["components"]["schemas"]["ClaimedTask"]["required"]


def test_the_id_of_an_event_names_no_task_of_another_queue() -> None:
    task: Any = SimpleNamespace(task_id=b"o" * 16)
    moment = (7).to_bytes(8)
    assert place_for(task, moment + task.task_id) == moment + task.task_id
    assert place_for(task, moment + b"t" * 16) == moment + bytes(16)
