"""Checks the output of `--json` against samples, so that no field is renamed or removed.

Any page under `docs/` may have samples in a section "## Documents", written as in
`docs/reference/command-line.md`. The samples of all other commands are in `documents.json`.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

DOCS = Path(__file__).parents[3] / "docs"
_UNPUBLISHED = Path(__file__).with_name("documents.json")

_COMMAND = re.compile(r"`taskq ((?:[a-z]+(?:-[a-z]+)? ?)+)[^`]*`")
_SAMPLE = re.compile(r"^(`taskq .*\n(?:.+\n)*)\n```json\n((?:.*\n)*?)```", re.M)


def _documents(text: str) -> Iterator[Any]:
    """Yields the JSON documents that follow each other in a text."""
    rest = text.strip()
    while rest:
        document, end = json.JSONDecoder().raw_decode(rest)
        yield document
        rest = rest[end:].strip()


def samples() -> dict[str, list[Any]]:
    """Returns the sample documents of each command. Those on a page take precedence."""
    pages = (page.read_text("utf-8") for page in sorted(DOCS.rglob("*.md")))
    section = "\n".join(
        page.partition("\n## Documents\n")[2].partition("\n## ")[0] for page in pages
    )
    samples_by_command: dict[str, list[Any]] = {}
    for introduction, text in _SAMPLE.findall(section):
        command_list = introduction.partition(":")[0]
        for name in _COMMAND.findall(command_list):
            samples_by_command.setdefault(name.strip(), list(_documents(text)))
    return {**json.loads(_UNPUBLISHED.read_text("utf-8")), **samples_by_command}


SAMPLES = samples()


def check(command: str, document: Any, place: int = 0) -> Any:
    """Asserts that a document has the fields and types of a command's sample, and returns it.

    `place` selects the sample, if the command has several.
    """
    problems = list(differences(SAMPLES[command][place], document, command))
    assert not problems, problems
    return document


def differences(sample: Any, actual: Any, where: str) -> Iterator[str]:
    """Yields a message for each difference in structure between a sample and an actual value.

    Null matches anything, and so does the content of an empty list or object. An object whose only
    key is in capitals stands for a mapping with any keys.
    """
    if sample is None or actual is None:
        return
    if isinstance(sample, dict) and isinstance(actual, dict):
        names = list(sample)
        if not names or (len(names) == 1 and names[0].isupper()):
            for name, value in actual.items():
                yield from differences(next(iter(sample.values()), None), value, f"{where}.{name}")
            return
        if set(names) != set(actual):
            yield f"{where}: {sorted(set(names) ^ set(actual))}"
        for name in set(names) & set(actual):
            yield from differences(sample[name], actual[name], f"{where}.{name}")
    elif isinstance(sample, list) and isinstance(actual, list):
        for index, item in enumerate(actual if sample else []):
            yield from differences(sample[0], item, f"{where}[{index}]")
    elif _kind(sample) is not _kind(actual):
        yield f"{where}: {actual!r} is not of the kind of {sample!r}"


def _kind(value: Any) -> type:
    """Returns the type of a value. As in JSON, integers and floats count as the same."""
    return float if type(value) is int else type(value)
