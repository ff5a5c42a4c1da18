"""Output, progress and logs on the command line, with a broker in memory."""

import io
import json
import re
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest

from taskq import Again, App, Client, Gap, Piece, Progress, current_task
from taskq.cli.terminal.live_output import live_output, progress_text
from taskq.commands import TaskResult
from taskq.functions.encryption import Encrypted
from taskq.messages import sealed
from taskq.messages.flow import RetryAfter
from taskq.messages.output import Part, Write, WriteOutput
from taskq.testing import Broker
from tests.unit.cli.documented import check
from tests.waiting import until


@pytest.fixture
def client(broker: Broker) -> Iterator[Client]:
    with broker.client() as made:
        yield made


def run(client: Client, *pieces: bytes, result: bytes | None = None, **more: Any) -> str:
    """Runs the next task of the queue `q`; without a result the attempt fails."""
    worker = client.worker()
    (task,) = worker.claim(["q"], wait=10)
    write = Write(task.task_id, task.token, 1, [Part("", list(pieces))], **more)
    assert client.call(WriteOutput([write])).answers[0][0]
    if result is None:
        client.call(RetryAfter(task.task_id, task.token, "no", 0))
    else:
        client.call(TaskResult(task.task_id, task.token, ok=True, result=result))
    return task.task_id.hex()


def test_a_pipe_gets_only_the_result(client: Client, taskq: Any) -> None:
    def waited(*flags: str) -> Any:
        with ThreadPoolExecutor(1) as pool:
            pieces = b"a\r", b"\n\x1b[2Jb\rc"
            pool.submit(run, client, *pieces, result=b"7", progress=2, progress_of=3)
            return taskq("submit", "q", "--wait", *flags)

    shown = ["a", "\\x1b[2Jb", "c", "Progress: 2 of 3 (66%)"]
    outcome = waited()
    assert (outcome.stdout, outcome.stderr.splitlines()[1:]) == ("7", shown)
    assert json.loads(waited("--json").stdout)["result"] == "7"
    assert len(waited("--no-output").stderr.splitlines()) == 1
    late = taskq("submit", "q", "--wait", "--timeout", "10ms")
    assert (late.exit_code, "did not finish within" in late.stderr) == (5, True)


def test_a_task_is_watched_to_its_end(client: Client, taskq: Any) -> None:
    client.submit("q")
    task = run(client, b"one ", b"two", result=b"7", progress=1.5, progress_of=3)
    shown = taskq("status", task, "--watch").stdout
    assert shown.startswith("one two\n")
    assert re.search(r"progress +1.5 of 3 \(50%\)", shown)
    *events, end = map(json.loads, taskq("status", task, "--watch", "--json").stdout.splitlines())
    assert events == [
        {"event": "piece", "text": "one ", "step": None, "step_name": None},
        {"event": "piece", "text": "two", "step": None, "step_name": None},
        {"event": "progress", "done": 1.5, "of": 3},
    ]
    assert (end["event"], check("status", end["task"])["state"]) == ("end", "completed")


def test_logs_stand_with_their_attempts(broker: Broker, client: Client, taskq: Any) -> None:
    client.submit("q")
    run(client, b"x", lines=[b"[red]early\x1b"])
    broker.advance(1)
    task = run(client, b"x", result=b"", lines=[b"line %d" % number for number in range(30)])
    shown = taskq("status", task).stdout
    assert "Log of attempt 1\n[red]early\\x1b\nLog of attempt 2\nline 10\n" in shown
    assert "--all shows every line" in shown
    assert "line 0\n" in taskq("status", task, "--all").stdout
    assert "early" not in taskq("status", task, "--no-args").stdout
    log = json.loads(taskq("status", task, "--json").stdout)["log"]
    assert (len(log["lines"]), log["lines"][1]) == (31, {"attempt": 2, "text": "line 0"})
    client.submit("q", headers={"taskq-hide-args": "yes"})
    hidden = taskq("status", run(client, b"x", result=b"", lines=[b"secret"])).stdout
    assert ("secret" in hidden, "The log is hidden" in hidden) == (False, True)


def test_encrypted_values_need_the_app(
    broker: Broker, client: Client, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    encryption = Encrypted([Encrypted.create_key()])
    monkeypatch.setattr(sys, "path", list(sys.path))
    with App(broker.url, queue="q", codec=encryption) as app:
        monkeypatch.setitem(sys.modules, "vault", SimpleNamespace(app=app))
        handle = app.task(name="keep")(lambda word: word).submit("pin-a")

        def seal(data: bytes, purpose: bytes) -> bytes:
            return encryption.first.seal(data, purpose, handle.id.bytes)

        result = seal(b'"pin-r"', sealed.RESULT)
        piece, line = seal(b"pin-o", sealed.OUTPUT), seal(b"pin-l", sealed.LOG)
        task = run(client, piece, piece, result=result, lines=[line, line])
        shown = taskq("status", task, "--watch").stdout
        assert ("pin-" in shown, shown.count(f"with key {encryption.first.id}")) == (False, 2)
        outcome = taskq("result", task)
        assert (outcome.stdout_bytes, "--app" in outcome.stderr) == (result, True)
        assert json.loads(taskq("result", task, "--json").stdout)["encrypted"] is True
        assert taskq("result", task, "--app", "vault:app").stdout == '"pin-r"'
        shown = taskq("status", task, "--watch", "--app", "vault:app").stdout
        assert re.findall(r"pin-\w", shown) == ["pin-o", "pin-o", "pin-l", "pin-l"]
        waiting = str(app.tasks["keep"].submit("pin-a" + "." * 100_000).id)
        assert "'pin-a..." in taskq("status", waiting, "--app", "vault:app").stdout


def test_a_submit_with_the_app_decrypts(
    broker: Broker, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    with App(broker.url, codec=Encrypted([Encrypted.create_key()])) as app:
        monkeypatch.setitem(sys.modules, "vault", SimpleNamespace(app=app))

        @app.task(name="say")
        def say() -> int:
            current_task().write("word")
            return 7

        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(taskq, "submit", "--app", "vault:app", "say", "--wait")
            until(lambda: broker.run(app) or waiting.done(), "the task has run")
    outcome = waiting.result()
    assert (outcome.stdout, outcome.stderr.splitlines()[1:]) == ("7", ["word"])


def piece(text: str, step: str | None = None) -> Piece:
    made = Piece(text)
    made.step = step
    return made


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def on_screen(written: str) -> list[str]:
    """The lines that are left, after the few codes that erase and colour them."""
    lines = [""]
    for part in re.split(r"(\n|\x1b\[[0-9;?]*[A-Za-z])", written.replace("\r", "")):
        if part == "\n":
            lines.append("")
        elif part == "\x1b[1A":
            lines.pop()
        elif part == "\x1b[2K":
            lines[-1] = ""
        elif not part.startswith("\x1b"):
            lines[-1] += part
    return lines


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
def test_notices_and_the_bar_keep_out_of_the_lines(
    stream: type[io.StringIO], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stderr", written := stream())
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "24")
    output = live_output(stderr=True)
    output.show([Again(), piece("wro"), Progress(1, 4)])
    output.show([piece("ng"), Progress(2, 4)])
    output.show([Again(), Gap(), piece("ri", "ask"), Progress(3, 4)])
    output.show([piece("al", "other"), piece("ght", "ask"), piece("so", "other")])
    output.close()
    *lines, last, _ = on_screen(written.getvalue())
    assert lines == [
        "wrong",
        "--- The task runs again. Its output above no longer counts. ---",
        "--- Some output is missing here. ---",
        "--- ask ---",
        "right",
        "--- other ---",
        "also",
    ]
    assert re.fullmatch(r"(━+─+ |Progress:) 3 of 4 \(75%\)", last)


def test_a_share_is_rounded_down_without_the_error_of_floats() -> None:
    assert progress_text(Progress(0.29, 1)) == "0.29 of 1 (29%)"
    assert progress_text(Progress(999_999, 1_000_000)).endswith("(99%)")
