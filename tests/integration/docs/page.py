"""Tests a page of the documentation by writing its files and running its commands.

The code blocks are processed in order:

- A `python` block is written to the last file name in the preceding paragraph, such as `shop.py`.
  If that paragraph begins with "Append", the block is appended.
- A `console` block is typed into the current terminal, unless the preceding paragraph names
  another, such as "second terminal". `$ ` begins a command, and `^C` is Ctrl-C. The following lines
  are the expected output. They may be partial if the command keeps running.
- A `text` block is ignored. Any other block fails the test, so that nothing stays untested.

In expected output, `...` matches anything. Column widths and times of day are ignored. Values that
vary between runs, such as ids, addresses and the leader, are captured where they first appear. They
must then stay the same and distinct, and are substituted into later commands.
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from tests.integration.docs.terminal import Terminal

ORDINALS = ("first", "second", "third", "fourth")
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
# The section with samples of `--json`, which tests/unit/cli/documented.py checks instead.
DOCUMENTS = re.compile(r"^## Documents\n.*?(?=^## |\Z)", re.DOTALL | re.MULTILINE)
# Commands that keep running in the foreground until Ctrl-C.
STAYS = re.compile(
    r"^(taskq (up|dev|worker|top(?! .*--(once|json)))|python manage.py taskq_worker"
    r"|flask .* run|uvicorn|celery .* (worker|beat))\b"
)
# A line that a command prints only if a new worker takes several seconds to connect.
SLOW_WORKER = re.compile(r"^Still waiting\. .*\n", re.MULTILINE)
# Values that are captured. From then on, the page's value stands for the real one.
LEARNT = {
    "id": r"[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}",
    "trace": r"\b[0-9a-f]{32}\b",
    "signal": r"\b[a-z]+-[0-9a-f]{8}\b(?!-)",
    "address": r"127\.0\.0\.1:\d+",
    "process": r"\b[A-Za-z][\w.-]*-\d+\b(?=:)",
    "leader": r"\bnode\d\b(?= is (?:now )?the leader| exited|\.log)|(?<=Restarting )node\d\b",
}
# Values that may differ every time: a pattern for the page, and a pattern for the real output.
VARYING = {
    r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d": r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d",
    r"\b\d\d:\d\d:\d\d\b": r"\d\d:\d\d:\d\d",
    r"\bterm \d+": r"term \d+",
}
TOKEN = re.compile(
    "|".join(
        [r"(?P<any>\.\.\.)"]
        + [f"(?P<{name}>{pattern})" for name, pattern in LEARNT.items()]
        + [f"(?P<varying{place}>{pattern})" for place, pattern in enumerate(VARYING)]
    )
)


class Block(NamedTuple):
    """A fenced block and the paragraph before it."""

    kind: str
    body: str
    paragraph: str


def blocks_of(page: str) -> list[Block]:
    """Returns the fenced blocks of a page, in order."""
    blocks = []
    previous_end = 0
    for fenced in FENCED.finditer(page):
        prose = page[previous_end : fenced.start()].strip()
        last_paragraph = prose.rpartition("\n\n")[2]
        blocks.append(Block(fenced[1], fenced[2], last_paragraph))
        previous_end = fenced.end()
    return blocks


def _plain(text: str) -> str:
    """Returns a pattern that matches this text literally, except for the width of its columns."""
    return re.sub(r"(?:\\ ){2,}", "[ ]+", re.escape(text))


class Reader:
    """Follows a page in `folder`, as a user would. Each new terminal gets `environment`."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.folder = folder
        self.seen: dict[str, str] = {}  # the real value for each captured value of the page
        self.commands: list[str] = []
        self._environment = environment
        self._terminals: dict[str, Terminal] = {}
        self._terminal_name = ORDINALS[0]

    def follow(self, page: str) -> None:
        """Carries out the page's blocks. Fails the test if the output differs from the page."""
        for block in blocks_of(DOCUMENTS.sub("", page)):
            if block.kind == "python":
                self._write(block)
            elif block.kind == "console":
                ordinals = re.findall(rf"\b({'|'.join(ORDINALS)}) terminal", block.paragraph)
                if ordinals:
                    self._terminal_name = ordinals[-1]
                self._run_block(block.body)
            else:
                assert block.kind == "text", f"a block of kind {block.kind!r} is not tried"

    def _write(self, block: Block) -> None:
        file_names = re.findall(r"`(\w[\w/]*\.py)`", block.paragraph)
        assert file_names, f"no file is named before\n{block.body}"
        mode = "a" if block.paragraph.startswith("Append") else "w"
        with (self.folder / file_names[-1]).open(mode) as file:
            file.write(block.body)

    @property
    def terminal(self) -> Terminal:
        """The current terminal, which is opened on first use."""
        if self._terminal_name not in self._terminals:
            self._terminals[self._terminal_name] = Terminal(self.folder, self._environment)
        return self._terminals[self._terminal_name]

    def _run_block(self, body: str) -> None:
        """Runs the commands of a `console` block, and checks the output of each."""
        for piece in re.split(r"^(?=\$ |\^C$)", body, flags=re.MULTILINE):
            line, _, output = piece.partition("\n")
            if line == "^C":
                self.terminal.interrupt()
                self.terminal.ended()
                self._compare(output, whole=False)
                assert self.terminal.code in (0, 130), self.terminal.text
            elif line.startswith("$ "):
                self._run_command(line[2:], output)
            elif piece:
                self._compare(piece, whole=False)

    def _run_command(self, line: str, output: str) -> None:
        self.commands.append(line)
        for shown, real in self.seen.items():
            line = line.replace(shown, real)
        if line.startswith("taskq up") and re.search(LEARNT["address"], output):
            self._forget_addresses()  # Each start chooses new ports.
        self.terminal.type(line)
        if STAYS.match(line):
            self._compare(output, whole=False)
            return
        self.terminal.ended()
        self._compare(output, whole=True)
        assert self.terminal.code == 0, f"{line} ended with {self.terminal.code}"

    def _forget_addresses(self) -> None:
        self.seen = {
            shown: real
            for shown, real in self.seen.items()
            if not re.match(LEARNT["address"], shown)
        }

    def _compare(self, output: str, *, whole: bool) -> None:
        """Checks that the terminal shows `output`, and captures the values in it.

        With `whole`, the command has ended and must have printed nothing else. Otherwise, this
        waits until `output` appears.
        """
        captures: dict[str, str] = {}
        pattern = "".join(self._line_pattern(line, captures) for line in output.splitlines())
        expected = re.compile(rf"\A{pattern}\s*\Z" if whole else pattern)
        if whole:
            match = expected.search(SLOW_WORKER.sub("", self.terminal.text))
            assert match, f"{self.commands[-1]}\nwrote:\n{self.terminal.text}\nnot:\n{output}"
        else:
            match = self.terminal.shows(expected)
        for group, shown in captures.items():
            assert match[group] not in self.seen.values(), f"{shown} is {match[group]}, seen before"
            self.seen[shown] = match[group]

    def _line_pattern(self, line: str, captures: dict[str, str]) -> str:
        """Returns the pattern for a line of expected output.

        It adds each new named group to `captures`, with the page's value.
        """
        if line.strip() == "...":
            return r"(?:.*\n)*?(?:.+\Z)?"  # The last line may lack its newline.
        pattern = ""
        end = 0
        for token in TOKEN.finditer(line):
            pattern += _plain(line[end : token.start()]) + self._token_pattern(token, captures)
            end = token.end()
        return pattern + _plain(line[end:].rstrip()) + r"[ ]*(?:\n|\Z)"

    def _token_pattern(self, token: re.Match[str], captures: dict[str, str]) -> str:
        """Returns the pattern for `...`, or for a value that varies between runs."""
        kind = str(token.lastgroup)
        shown = token[0]
        if kind == "any":
            return ".*"
        if kind.startswith("varying"):
            return list(VARYING.values())[int(kind.removeprefix("varying"))]
        if shown in self.seen:
            return re.escape(self.seen[shown])
        for group, captured in captures.items():
            if captured == shown:
                return f"(?P={group})"
        new_group = f"{kind}{len(captures)}"
        captures[new_group] = shown
        return f"(?P<{new_group}>{LEARNT[kind]})"

    def close(self) -> None:
        """Closes all terminals."""
        for terminal in self._terminals.values():
            terminal.close()
