"""Parses a guide into the steps that its reader should perform.

- In a `console` block, `$ ` begins a command, which continues after a backslash or a pipe. It must
  exit with 0, and the lines after it are its whole standard output.
- A `yaml` block is merged into the file that the paragraph before it names last.
- Other blocks are not played.

In an output, `...` stands for any text within a line, or alone on its line for any number of lines.
The width of spaces and empty lines do not count.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

import yaml

_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.DOTALL | re.MULTILINE)
_COMMAND = re.compile(r"^\$ ((?:.*[\\|]\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
_FILE = re.compile(r"`([\w./-]+\.yaml)`")
ANYTHING = "..."


@dataclass(frozen=True)
class Command:
    """A command, and the output that the page shows."""

    line: int
    text: str
    output: str

    def matches(self, printed: str) -> bool:
        """Whether this is the output that the page shows."""
        pattern = "".join(
            r"(?:.*\n)*?"
            if line == ANYTHING
            else ".*".join(map(re.escape, line.split(ANYTHING))) + r"\n"
            for line in _lines(self.output)
        )
        return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in _lines(printed))))


@dataclass(frozen=True)
class File:
    """YAML to put into a file."""

    line: int
    name: str
    text: str

    def merged_into(self, before: str) -> str:
        """The file after the edit: mappings are merged, and other values are replaced."""
        return yaml.safe_dump(_merged(yaml.safe_load(before), yaml.safe_load(self.text)))


@dataclass(frozen=True)
class Shown:
    """A block that is not played."""

    line: int
    text: str


Step = Command | File | Shown


def steps_of(page: str) -> Iterator[Step]:
    """The steps of a page, in order."""
    for block in _BLOCK.finditer(page):
        indent, kind, body = block.groups()
        body = re.sub(f"(?m)^{indent}", "", body)
        before = page[: block.start()]
        line = before.count("\n") + 2
        paragraph = before.rstrip().rpartition("\n\n")[2]
        if kind == "console" and body.startswith("$ "):
            for found in _COMMAND.finditer(body):
                yield Command(line + body.count("\n", 0, found.start()), found[1], found[2])
        elif kind == "yaml" and (names := _FILE.findall(paragraph)):
            yield File(line, names[-1], body)
        else:
            yield Shown(line, body)


def _merged(old: object, new: object) -> object:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {key: _merged(old.get(key), value) for key, value in new.items()}
    return new


def _lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]
