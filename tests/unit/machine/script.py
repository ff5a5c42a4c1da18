"""Parses and runs the state machine's test scripts in `tests/unit/scripts/*.txt`.

A block consists of commands, `----`, the expected output, and an empty line. `#` starts a comment.
Adjacent commands form one log entry, which a clock change or a query ends. The output has the
commands' results, followed by the entry's events, such as ended tasks and lost leases. Ids are
words. Durations look like `250ms` or `7d`, and sizes like `4KiB`.

- `tick 5s` advances both clocks for the following entries.
- `elapsed +5s` advances only cluster time.
- `wall +1h` moves only wall time. From feature level 2 on, `wall -1h` is also allowed.
- `repeat 25 line ; line` repeats the lines, each as a separate entry, with `{n}` replaced by the
  round's number. Only the output of the last round is shown.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from taskq import commands
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.store.task import Task
from tests.unit.machine.show import name_of, show_question, show_result
from tests.unit.machine.whole import check_whole, tasks_of

WORD = re.compile(r"\S+")
UNITS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
SIZES = {"B": 1, "KiB": 1024, "MiB": 1024**2, "GiB": 1024**3}
# The wall time at which a script starts. It leaves room for a `run_at` in the past.
# Cluster time starts at 0.
WALL_START_MS = 1_000_000_000


@dataclass
class Block:
    """A block of a script: its comments, its commands, and their expected output."""

    comments: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)
    expected: list[str] = field(default_factory=list)
    line_number: int = 0


def parse(text: str) -> list[Block]:
    """Splits a script into its blocks."""
    blocks = []
    block = Block()
    is_below_dashes = False
    for number, line in enumerate([*text.splitlines(), ""], 1):
        if not line.strip():
            if block.comments or block.lines:
                blocks.append(block)
            block = Block()
            is_below_dashes = False
        elif is_below_dashes:
            block.expected.append(line)
        elif line.startswith("----"):
            is_below_dashes = True
        elif line.startswith("#"):
            block.comments.append(line)
        else:
            block.line_number = block.line_number or number
            block.lines.append(line)
    return blocks


def write(blocks: list[Block]) -> str:
    """Returns the text of a script with these blocks."""
    parts = []
    for block in blocks:
        lines = [*block.comments, *block.lines]
        if block.lines:
            lines += ["----", *block.expected]
        parts.append("\n".join(lines) + "\n")
    return "\n".join(parts)


def milliseconds(text: str) -> int:
    """Parses a duration, such as `3s` or `-250ms`."""
    match = re.fullmatch(r"([+-]?\d+)(ms|s|m|h|d)", text)
    assert match, f"{text}: not a time such as 5s"
    return int(match[1]) * UNITS[match[2]]


def size(text: str) -> int:
    """Parses a size, such as `4KiB`. A number without a unit means bytes."""
    match = re.fullmatch(r"(\d+)(B|KiB|MiB|GiB)?", text)
    assert match, f"{text}: not a size such as 4KiB"
    return int(match[1]) * SIZES[match[2] or "B"]


def id_of(word: str) -> bytes:
    """Returns the id of 16 bytes that a word stands for."""
    assert len(word) <= 16, word
    return word.encode().ljust(16, b"\0")


def data(text: str) -> bytes:
    """Returns the bytes of a text. `size:4KiB` stands for filler of that size."""
    if text.startswith("size:"):
        return b"x" * size(text.removeprefix("size:"))
    return text.encode()


class Words:
    """The verb, the positional words and the `name=value` words of a line.

    Reading a word removes it, so that `done` can check that all were understood.
    """

    def __init__(self, line: str) -> None:
        words = WORD.findall(line)
        self.verb = words[0]
        self.plain = [word for word in words[1:] if "=" not in word]
        self.named = dict(word.split("=", 1) for word in words[1:] if "=" in word)

    def next(self) -> str:
        """Removes and returns the next positional word."""
        return self.plain.pop(0)

    def has(self, word: str) -> bool:
        """Removes a positional word, and returns whether the line had it."""
        found = word in self.plain
        if found:
            self.plain.remove(word)
        return found

    def fields(self, **kinds: tuple[str, Callable[[str], Any]]) -> dict[str, Any]:
        """Removes named words, and returns them as the fields of a command.

        Each keyword is the name of a word. Its value is the field's name, and a function that
        converts the text.
        """
        fields = {}
        for name, (field_name, convert) in kinds.items():
            if name in self.named:
                fields[field_name] = convert(self.named.pop(name))
        return fields

    def done(self) -> None:
        """Asserts that every word has been read."""
        assert self.plain == [], "words that were not understood"
        assert self.named == {}, "words that were not understood"


def _yes(text: str) -> bool:
    return {"yes": True, "no": False}[text]


def _pairs(text: str) -> dict[str, str]:
    pairs = dict(pair.split(":", 1) for pair in text.split(",") if pair)
    return {name: data(value).decode() for name, value in pairs.items()}


def _numbers(text: str) -> list[int]:
    return [int(number) for number in text.split(",") if number]


def _spaced(text: str) -> str:
    """Returns a text with spaces for its underscores. `size:4KiB` stands for filler."""
    if text.startswith("size:"):
        return "x" * size(text.removeprefix("size:"))
    return text.replace("_", " ")


def _priority(text: str) -> int:
    return {"high": 255, "low": 50}.get(text) or int(text)


def _submit(words: Words) -> commands.SubmitTask:
    queue = words.next()
    fields = words.fields(
        id=("id", id_of),
        name=("name", _spaced),
        payload=("payload", data),
        priority=("priority", _priority),
        delay=("delay_ms", milliseconds),
        run_at=("run_at_wall_ms", lambda text: WALL_START_MS + milliseconds(text)),
        ttl=("ttl_ms", milliseconds),
        timeout=("timeout_ms", milliseconds),
        retries=("max_retries", int),
        backoff=("backoff_ms", milliseconds),
        backoff_max=("backoff_max_ms", milliseconds),
        headers=("headers", _pairs),
        keep_result=("keep_result", _yes),
    )
    return commands.SubmitTask(fields.pop("id", None), queue, **fields)


def _claim(words: Words) -> commands.ClaimTask:
    worker = id_of(words.next())
    number = int(words.next().removeprefix("#"))
    queues = words.next().split(",")
    lowest = int(words.named.pop("lowest", "1"))
    fields = words.fields(max=("max_tasks", int), lease=("lease_ms", milliseconds))
    return commands.ClaimTask(worker, number, lowest, queues, **fields)


def _token(words: Words) -> tuple[bytes, int]:
    return id_of(words.next()), int(words.named.pop("token"))


def _complete(words: Words) -> commands.TaskResult:
    return commands.TaskResult(*_token(words), True, **words.fields(result=("result", data)))


def _fail(words: Words) -> commands.TaskResult:
    fields = words.fields(error=("error", _spaced), retry=("retry", _yes))
    return commands.TaskResult(*_token(words), False, **fields)


def _release(words: Words) -> commands.Nack:
    unknown = words.has("unknown")
    fields = words.fields(delay=("delay_ms", milliseconds))
    return commands.Nack(*_token(words), **fields, unknown_task=unknown)


def _extend(words: Words) -> commands.ExtendLease:
    return commands.ExtendLease(*_token(words), **words.fields(lease=("lease_ms", milliseconds)))


def _heartbeat(words: Words) -> commands.Heartbeat:
    worker = id_of(words.next())
    tokens = _numbers(words.named.pop("tokens", ""))
    fields = words.fields(
        lowest=("lowest_unanswered", int), cpu=("cpu_permille", int), memory=("memory_size", size)
    )
    return commands.Heartbeat(worker, tokens, **fields)


def _register(words: Words) -> commands.RegisterWorker:
    fields = words.fields(
        name=("name", str),
        concurrency=("concurrency", int),
        every=("heartbeat_interval_ms", milliseconds),
    )
    return commands.RegisterWorker(id_of(words.next()), **fields)


def _ids(words: Words) -> list[bytes]:
    return [id_of(word) for word in words.next().split(",")]


def _configure(words: Words) -> commands.Configure:
    settings = {}
    for name, text in words.named.items():
        settings[name] = milliseconds(text) if name.endswith("_ms") else size(text)
    words.named.clear()
    return commands.Configure(settings)


COMMANDS: dict[str, Callable[[Words], Any]] = {
    "submit": _submit,
    "claim": _claim,
    "complete": _complete,
    "fail": _fail,
    "ack": lambda words: commands.Ack(*_token(words)),
    "release": _release,
    "extend": _extend,
    "heartbeat": _heartbeat,
    "register": _register,
    "deregister": lambda words: commands.DeregisterWorker(id_of(words.next())),
    "cancel": lambda words: commands.CancelTask(id_of(words.next()), words.has("force")),
    "create": lambda words: commands.CreateQueue(
        words.next(),
        **words.fields(ageing=("ageing_ms", milliseconds), lease=("lease_ms", milliseconds)),
    ),
    "pause": lambda words: commands.PauseQueue(words.next()),
    "resume": lambda words: commands.ResumeQueue(words.next()),
    "purge": lambda words: commands.PurgeQueue(words.next(), **words.fields(limit=("limit", int))),
    "drop": lambda words: commands.DeleteQueue(words.next()),
    "redrive": lambda words: commands.RedriveDead(_ids(words)),
    "delete": lambda words: commands.DeleteDead(_ids(words)),
    "advance": lambda words: commands.Advance(**words.fields(limit=("limit", int))),
    "retain": lambda words: commands.Retain(**words.fields(limit=("limit", int))),
    "configure": _configure,
    "skip": lambda words: commands.SkipTokens(int(words.next())),
    "raise": lambda words: commands.RaiseLevel(int(words.next())),
}


def command_of(line: str) -> Any:
    """Parses a line into a command. `batch A | B` combines several submissions or results."""
    if line.startswith("batch "):
        members = [command_of(part.strip()) for part in line.removeprefix("batch ").split("|")]
        if isinstance(members[0], commands.SubmitTask):
            return commands.SubmitTasks([list(member) for member in members])
        return commands.TaskResults([list(member) for member in members])
    words = Words(line)
    command = COMMANDS[words.verb](words)
    words.done()
    return command


class Script:
    """Runs the lines of a script on a state machine in memory.

    - `restarting`: whether to rebuild the machine from its view after every entry and query.
    - `limit`: called with the name and the value of each limit that a line sets.
    - `watch`: called with all tasks and each command, before the command runs.
    """

    def __init__(
        self,
        *,
        restarting: bool = False,
        limit: Callable[[str, int], None] | None = None,
        watch: Callable[[dict[bytes, Task], Any], None] | None = None,
    ) -> None:
        self.view = MemoryView()
        self.machine = Machine(self.view)
        self.elapsed = 0
        self.wall = WALL_START_MS
        self._restarting = restarting
        self._limit = limit
        self._watch = watch

    def run(self, lines: list[str]) -> list[str]:
        """Runs the lines of a block, and returns their output."""
        shown: list[str] = []
        entry: list[tuple[str, Any]] = []
        for line in lines:
            if line.split()[0] in COMMANDS or line.startswith("batch "):
                entry.append((line, command_of(line)))
                continue
            shown += self._apply(entry)
            entry = []
            shown += self._run_directive(line)
        return shown + self._apply(entry)

    def restart(self) -> None:
        """Rebuilds the machine, which forgets everything that is not in the view."""
        self.machine = Machine(self.view)

    def _apply(self, entry: list[tuple[str, Any]]) -> list[str]:
        """Applies commands as one log entry, checks the state, and returns the output."""
        if not entry:
            return []
        if self._watch is not None:
            for _, command in entry:
                self._watch(self.tasks(), command)
        raw = encode_entry(self.elapsed, self.wall, [command for _, command in entry])
        applied = self.machine.apply(raw)
        shown: list[str] = []
        for (_, command), result in zip(entry, applied.results, strict=True):
            shown += show_result(command, self.machine.reply(result))
        events = [f"ready {queue}" for queue in sorted(applied.readied)]
        events += [f"ended {name_of(task_id)}" for task_id in applied.ended]
        events += [f"stop {name_of(cancel.task_id)}" for cancel in applied.cancels]
        for lost in applied.lost:
            events.append(f"lost {name_of(lost.task_id)} {lost.why} expiries={lost.expiries}")
        if events:
            shown.append("-> " + ", ".join(events))
        self.machine.check()
        check_whole(self.view)
        if self._restarting:
            self.restart()
        return shown

    def tasks(self) -> dict[bytes, Task]:
        """Returns all tasks by their ids."""
        return {task.id: task for task in tasks_of(self.view)}

    def _run_directive(self, line: str) -> list[str]:
        """Runs a line that is not a command, such as a clock change or a query."""
        words = Words(line)
        if words.verb == "repeat":
            return self._repeat(line)
        if words.verb in ("tick", "elapsed", "wall"):
            step = milliseconds(words.next())
            if words.verb != "wall":
                self.elapsed += step
            if words.verb != "elapsed":
                self.wall += step
            return []
        if words.verb == "limit":
            assert self._limit is not None
            for name, value in words.named.items():
                self._limit(name, size(value))
            return []
        if words.verb == "restart":
            self.restart()
            return []
        shown = show_question(self.machine, self.view, words, WALL_START_MS)
        if self._restarting:
            self.restart()
        return shown

    def _repeat(self, line: str) -> list[str]:
        _, count, rest = line.split(None, 2)
        shown: list[str] = []
        for number in range(1, int(count) + 1):
            shown = []
            for part in rest.split(" ; "):
                shown += self.run([part.strip().replace("{n}", str(number))])
        return shown
