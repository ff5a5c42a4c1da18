"""`taskq maps` against a broker in memory."""

import base64
import json
import os
from typing import Any

import pytest

from taskq.testing import Broker
from tests.unit.cli.documented import check

pytestmark = pytest.mark.usefixtures("broker")


def test_documents(taskq: Any) -> None:
    def run(command: str, *arguments: str) -> Any:
        outcome = taskq("maps", command, *arguments, "--json")
        assert outcome.exit_code == 0, outcome.output
        return check(f"maps {command}", json.loads(outcome.stdout))

    version = run("set", "m", "colour", "green")["version"]
    assert (run("get", "m", "colour")["value"], version > 0) == ("green", True)
    assert run("add", "m", "visits", "--amount", "-3")["sum"] == -3
    appended = run("append", "m", "x")["key"]
    assert [one["key"] for one in run("keys", "m")["keys"]] == [appended, "colour", "visits"]
    assert run("keys", "m", "--limit", "2")["more"] is True
    assert len(run("keys", "m", "--prefix", "v")["keys"]) == 1
    assert run("list")["maps"][0]["key_count"] == 3
    assert run("delete", "m", "colour")["deleted"] == 1
    assert run("clear", "m", "--yes")["deleted"] == 2


@pytest.mark.parametrize("key", ["..", "a/b", "-1", " ", "a\nb", "a\0b", "任务", "\u202eabc"])
def test_any_key_is_addressed_alone(key: str, broker: Broker, taskq: Any) -> None:
    values = broker.client().maps["m"]
    values.set("other", b"1")
    given = ("--json-key", "m", json.dumps(key)) if "\0" in key else ("m", "--", key)
    taskq("maps", "set", *given, "value")
    assert values.get(key) == taskq("maps", "get", *given).stdout_bytes == b"value"
    taskq("maps", "delete", *given)
    assert [pair.key for pair in values.pairs()] == ["other"]


def test_values_need_not_be_text(taskq: Any) -> None:
    taskq("maps", "set", "m", "typed", os.fsdecode(b"caf\xe9"))
    taskq("maps", "set", "m", "piped", "--file", "-", stdin=b"\x00\xff\n")
    assert taskq("maps", "get", "m", "typed").stdout_bytes == b"caf\xe9"
    document = json.loads(taskq("maps", "get", "m", "piped", "--json").stdout)
    assert (document["value"], base64.b64decode(document["value_base64"])) == (None, b"\x00\xff\n")
    assert r"\x00\xff\n" in taskq("maps", "keys", "m").stdout


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (["get", "m", "missing"], 1, "Map m has no key 'missing'."),
        (["get", "m", "caf\udce9"], 2, "KEY: must be UTF-8 text"),
        (["get", "m", '"\\udce9"', "--json-key"], 2, "KEY: must be UTF-8 text"),
        (["get", "m", "7", "--json-key"], 2, "KEY: must be a JSON string"),
        (["delete", "m", ""], 2, "KEY: must not be empty"),
        (["delete", "m", "k", "--if-version", "999"], 1, "no key 'k' with version 999"),
        (["set", "m", "k"], 2, "either VALUE or --file"),
        (["set", "m", "k", "new", "--if-version", "0"], 1, "key 'k' exists"),
        (["clear", "m"], 1, "Pass --yes to delete"),
    ],
)
def test_refusals(arguments: list[str], code: int, text: str, broker: Broker, taskq: Any) -> None:
    values = broker.client().maps["m"]
    values.set("k", b"old")
    outcome = taskq("maps", *arguments)
    assert (outcome.exit_code, values.get("k")) == (code, b"old")
    assert text in outcome.stderr


def test_clear_deletes_what_its_question_counted(broker: Broker, taskq: Any, person: Any) -> None:
    values = broker.client().maps["m"]
    for key in "abc":
        values.set(key, b"old")
    person.meanwhile = lambda: (values.set("b", b"new"), values.set("d", b"new"))
    assert taskq("maps", "clear", "m").stdout == "2 keys deleted.\n"
    assert person.questions == ["Delete 3 keys of map m?"]
    assert [pair.key for pair in values.pairs()] == ["b", "d"]
