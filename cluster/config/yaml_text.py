"""Reads a YAML file of groups of keys, each value as it was written and with its line.

YAML guesses what a plain word means: 0100 is 64 to it, `no` is false, 22:22 is 1342, and digits
lose their leading zeros. Here every value stays text; the key that it is for says how to read it.
"""

from __future__ import annotations

import re
from typing import Any

import yaml

from cluster.config.layer import Given, Layer
from cluster.config.mistakes import Mistake
from taskq.text.spelling import with_plain_spaces

_MAPPING = "tag:yaml.org,2002:map"
_NULL = "tag:yaml.org,2002:null"
_MERGE = "tag:yaml.org,2002:merge"


# An IPv6 address that is the whole value of a key. Without quotes YAML takes the last colon of `::`
# for that of a key, and the brackets of `[::1]:6379` for those of a list.
_IPV6 = re.compile(
    r"^(\s*[\w.-]+:[ \t]+)"
    r"([0-9a-f:.]*::|\[[0-9a-f:.]*:[0-9a-f:.]*\](?::[0-9]+)?)"
    r"(?=[ \t]*(?: #.*)?$)",
    re.IGNORECASE | re.MULTILINE,
)


class _Loader(yaml.SafeLoader):
    """Takes plain words for text, except `null`, `~` and nothing, and `<<`."""


_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag in (_NULL, _MERGE)]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}


def parse_yaml(content: str, name: str) -> Layer:
    """The layer of the text of the file `name`."""
    layer = Layer()
    content = _IPV6.sub(r'\1"\2"', content)
    try:
        # What only looks like a space would be taken for a part of a word.
        loader = _Loader(with_plain_spaces(content))
        root = loader.get_single_node()
        if root is not None and not _is_empty(root):
            reading = _Reading(loader, content, name, layer)
            reading.restore(root)
            reading.groups(root)
    except yaml.YAMLError as error:
        layer.mistakes.append(_broken(error, content, name))
    except (ValueError, RecursionError) as error:
        # Dates and numbers with a tag, such as !!int, are built with Python's own types.
        layer.mistakes.append(Mistake(f"file {name}", f"has an invalid value: {error}"))
    return layer


def parse_members(text: str) -> Any:
    """What a list written as in YAML (or JSON) holds; the text itself where it is none."""
    if not text.lstrip().startswith(("[", "{")):
        return text
    try:
        return yaml.load(with_plain_spaces(text), _Loader)  # noqa: S506  # a SafeLoader
    except (yaml.YAMLError, ValueError, RecursionError):
        return text


_VALUE = re.compile(r"\s*(?:- )?[\w.-]+\s*:\s+(.*)")
# What YAML takes for something else in a value without quotes: a sign of its own at the beginning,
# a pattern such as *, an IPv6 address, and a colon that ends a word.
_NEEDS_QUOTES = re.compile(
    r"""^[@`%!&|>]|^[^\[{"'].*:(\s|$)|(^|[\s,\[{])\*([\s,\]}]|$)|\[[0-9A-Fa-f]*:[0-9A-Fa-f:.]*\]|::"""
)
_HINTS = {
    "could not find expected ':'": "put a colon and a space between a key and its value",
    "mapping values are not allowed": "check the indentation of this line",
    "expected <block end>": "check the indentation of this line",
}


def _broken(error: yaml.YAMLError, content: str, name: str) -> Mistake:
    """What is wrong with a text that is no YAML, and how it is mended where that is known."""
    marks = [getattr(error, mark, None) for mark in ("problem_mark", "context_mark")]
    numbers = [mark.line for mark in marks if mark is not None]
    place = f"file {name}" + (f" line {numbers[0] + 1}" if numbers else "")
    problem = getattr(error, "problem", None) or str(error).partition("\n")[0]
    # The names of tags and aliases are values that begin with "!" and "*": a secret, perhaps.
    problem = re.sub(r"(tag|alias|anchor|handle) '.*'", r"\1", problem)
    hint = _hint(problem, content.split("\n"), numbers)
    return Mistake(place, f"is not valid YAML: {problem}" + (f"; {hint}" if hint else ""))


def _hint(problem: str, lines: list[str], numbers: list[int]) -> str:
    """`numbers`: of the lines that the problem names."""
    values = [_VALUE.match(lines[number]) for number in numbers if number < len(lines)]
    if any(value and _NEEDS_QUOTES.search(value[1]) for value in values):
        return 'put the value in quotes, such as queues: "*"'
    if any("\t" in line[: -len(line.lstrip())] for line in lines[: max(numbers, default=0) + 1]):
        return "indent with spaces, not tabs"
    return next((hint for start, hint in _HINTS.items() if problem.startswith(start)), "")


def _is_empty(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and node.tag == _NULL


class _Reading:
    """One file on its way into a layer."""

    def __init__(self, loader: _Loader, content: str, name: str, layer: Layer) -> None:
        self._loader = loader
        self._content = content
        self._name = name
        self._layer = layer

    def restore(self, root: yaml.Node) -> None:
        """Gives values the spaces back that they were written with: they may belong to a secret."""
        if with_plain_spaces(self._content) == self._content:
            return
        waiting, seen = [root], {id(root)}
        while waiting:
            node = waiting.pop()
            if isinstance(node, yaml.ScalarNode):
                self._restore_value(node)
                continue
            pairs = (
                node.value if isinstance(node, yaml.MappingNode) else ((one,) for one in node.value)
            )
            members = [member for pair in pairs for member in pair if id(member) not in seen]
            seen.update(map(id, members))
            waiting += members

    def _restore_value(self, node: yaml.ScalarNode) -> None:
        written = self._content[node.start_mark.index : node.end_mark.index]
        if node.style in ("'", '"'):
            scalar = yaml.compose(written, _Loader)
            assert scalar is not None, "quotes make a value"
            node.value = scalar.value
        elif node.style is None and "\n" not in written:
            node.value = written

    def groups(self, root: yaml.Node) -> None:
        """Takes every group of the file."""
        if not isinstance(root, yaml.MappingNode) or root.tag != _MAPPING:
            reason = "must contain groups of keys, such as broker:"
            self._layer.mistakes.append(Mistake(f"file {self._name}", reason))
            return
        for group, node in self._pairs(root, ""):
            # One with a tag of its own, such as !!python/object, is refused by construct_object.
            if isinstance(node, yaml.MappingNode) and node.tag == _MAPPING:
                for key, value in self._pairs(node, f"{group}."):
                    self._take(f"{group}.{key}", value)
            elif not _is_empty(node):
                # An unknown group is reported with its suggestion; a known one as no group.
                self._take(group, node)

    def _take(self, path: str, node: yaml.Node) -> None:
        members = node.value if isinstance(node, yaml.SequenceNode) else ()
        for index, member in enumerate(members):
            if isinstance(member, yaml.MappingNode):
                self._pairs(member, f"{path}[{index}].")
        value = self._loader.construct_object(node, deep=True)
        places = tuple(self._place(member) for member in members)
        self._layer.set(path, Given(value, self._place(node), places))

    def _pairs(self, node: yaml.MappingNode, prefix: str) -> list[tuple[str, yaml.Node]]:
        """The entries of a mapping; a key that is no text or comes twice is a mistake."""
        first: dict[str, int] = {}
        for key, _ in node.value:
            if not isinstance(key, yaml.ScalarNode):
                mistake = Mistake(prefix.rstrip(".") or "file", "has a key that is not a string")
                self._layer.mistakes.append(mistake)
            elif key.value in first:
                path, reason = f"{prefix}{key.value}", f"already set in line {first[key.value]}"
                self._layer.mistakes.append(Mistake(path, reason, source=self._place(key)))
            else:
                first[key.value] = key.start_mark.line + 1
        self._loader.flatten_mapping(node)  # what << names comes first
        pairs = [(key, value) for key, value in node.value if isinstance(key, yaml.ScalarNode)]
        return list({key.value: value for key, value in pairs}.items())

    def _place(self, node: yaml.Node) -> str:
        return f"{self._name} line {node.start_mark.line + 1}"
