"""Parses a YAML configuration file into a `Layer`: raw values with their line numbers.

YAML normally guesses the type of an unquoted value. It reads `0100` as 64, `no` as false, and
`22:22` as 1342. This module turns that guessing off. Values stay strings, and each setting later
parses its own value.
"""

import re

import yaml

from cluster.config.layer import Given, Layer
from cluster.config.mistakes import Mistake
from taskq.text.spelling import with_plain_spaces

_MAPPING = "tag:yaml.org,2002:map"
_NULL = "tag:yaml.org,2002:null"
_MERGE = "tag:yaml.org,2002:merge"


# Matches a line whose value is an unquoted IPv6 address, so that quotes can be added. Without
# quotes, YAML would read `::` as the start of a mapping, and `[::1]:6379` as a list.
_IPV6 = re.compile(
    r"^(\s*[\w.-]+:[ \t]+)"  # the key
    r"([0-9a-f:.]*::|\[[0-9a-f:.]*:[0-9a-f:.]*\](?::[0-9]+)?)"  # the address
    r"(?=[ \t]*(?: #.*)?$)",  # only a comment may follow
    re.IGNORECASE | re.MULTILINE,
)


class _Loader(yaml.SafeLoader):
    """A loader that reads unquoted values as strings, except for nulls and the merge key `<<`."""


# PyYAML indexes its rules for guessing a type by the first character of the value.
_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag in (_NULL, _MERGE)]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}


def parse_yaml(content: str, name: str) -> Layer:
    """Parses the content of the file `name`. Errors are recorded in the layer's `mistakes`."""
    layer = Layer()
    # A file that was concatenated from several can have byte order marks in the middle.
    content = re.sub(r"\r\n?", "\n", content).replace("\ufeff", "")
    content = _IPV6.sub(r'\1"\2"', content)
    try:
        # Replace Unicode spaces such as the no-break space, which YAML treats as part of a word.
        loader = _Loader(with_plain_spaces(content))
        root = loader.get_single_node()
        if root is not None and not _is_empty(root):
            reader = _LayerReader(loader, content, name, layer)
            reader.restore_spaces(root)
            reader.read_groups(root)
    except yaml.YAMLError as error:
        layer.mistakes.append(_syntax_mistake(error, content, name))
    except (ValueError, RecursionError) as error:
        # A value with an explicit tag, such as `!!int x`, raises Python's own errors.
        layer.mistakes.append(Mistake(f"file {name}", f"has an invalid value: {error}"))
    return layer


def parse_members(text: str) -> object:
    """Parses an inline YAML or JSON list or mapping. Any other text is returned unchanged."""
    if not text.lstrip().startswith(("[", "{")):
        return text
    try:
        return yaml.load(with_plain_spaces(text), _Loader)  # noqa: S506  # a SafeLoader
    except yaml.YAMLError, ValueError, RecursionError:
        return text


# Captures the value in a line of the form `key: value`.
_VALUE = re.compile(r"\s*(?:- )?[\w.-]+\s*:\s+(.*)")
# Matches values that YAML misreads unless they are quoted.
_NEEDS_QUOTES = re.compile(
    r"^[@`%!&|>]"  # a special character at the start
    r"""|^[^\[{"'].*:(\s|$)"""  # a colon at the end of a word
    r"|(^|[\s,\[{])\*([\s,\]}]|$)"  # the pattern *
    r"|\[[0-9A-Fa-f]*:[0-9A-Fa-f:.]*\]|::"  # an IPv6 address
)
# Maps the start of PyYAML's error message to advice for the user.
_HINTS = {
    "could not find expected ':'": "put a colon and a space between a key and its value",
    "mapping values are not allowed": "check the indentation of this line",
    "expected <block end>": "check the indentation of this line",
}


def _syntax_mistake(error: yaml.YAMLError, content: str, name: str) -> Mistake:
    """Describes a YAML syntax error, with advice on fixing it if the cause is recognised."""
    marks = [getattr(error, mark, None) for mark in ("problem_mark", "context_mark")]
    line_indexes = [mark.line for mark in marks if mark is not None]
    place = f"file {name}"
    if line_indexes:
        place += f" line {line_indexes[0] + 1}"  # PyYAML counts lines from 0
    problem = getattr(error, "problem", None) or str(error).partition("\n")[0]
    # YAML reads a value that starts with "!" or "*" as a tag or an alias. The error message then
    # includes the value. Remove the value, because it may be a secret.
    problem = re.sub(r"(tag|alias|anchor|handle) '.*'", r"\1", problem)
    reason = f"is not valid YAML: {problem}"
    hint = _hint(problem, content.split("\n"), line_indexes)
    if hint:
        reason += f"; {hint}"
    return Mistake(place, reason)


def _hint(problem: str, lines: list[str], line_indexes: list[int]) -> str:
    """Returns advice for a syntax error in the lines at `line_indexes`, or an empty string."""
    matches = [_VALUE.match(lines[index]) for index in line_indexes if index < len(lines)]
    if any(match and _NEEDS_QUOTES.search(match[1]) for match in matches):
        return 'put the value in quotes, such as queues: "*"'
    last_index = max(line_indexes, default=0)
    for line in lines[: last_index + 1]:
        text_length = len(line.lstrip())
        indentation = line[:-text_length]
        if "\t" in indentation:
            return "indent with spaces, not tabs"
    for start, hint in _HINTS.items():
        if problem.startswith(start):
            return hint
    return ""


def _is_empty(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and node.tag == _NULL


class _LayerReader:
    """Copies the values from the YAML nodes of one file into a layer."""

    def __init__(self, loader: _Loader, content: str, name: str, layer: Layer) -> None:
        self._loader = loader
        self._content = content
        self._name = name
        self._layer = layer

    def restore_spaces(self, root: yaml.Node) -> None:
        """Puts the original Unicode spaces back into values, as they may be part of a secret."""
        if with_plain_spaces(self._content) == self._content:
            return
        waiting = [root]
        seen = {id(root)}  # aliases can lead to the same node again
        while waiting:
            node = waiting.pop()
            if isinstance(node, yaml.ScalarNode):
                self._restore_value(node)
                continue
            if isinstance(node, yaml.MappingNode):
                children = [child for pair in node.value for child in pair]
            else:
                children = node.value
            unseen = [child for child in children if id(child) not in seen]
            seen.update(map(id, unseen))
            waiting += unseen

    def _restore_value(self, node: yaml.ScalarNode) -> None:
        """Reads a quoted value, or an unquoted value on one line, again from the original text."""
        written = self._content[node.start_mark.index : node.end_mark.index]
        if node.style in ("'", '"'):
            scalar = yaml.compose(written, _Loader)
            assert scalar is not None, "quotes make a value"
            node.value = scalar.value
        elif node.style is None and "\n" not in written:
            node.value = written

    def read_groups(self, root: yaml.Node) -> None:
        """Stores the settings of every top-level section, such as `broker`, in the layer."""
        if not isinstance(root, yaml.MappingNode) or root.tag != _MAPPING:
            reason = "must contain groups of keys, such as broker:"
            self._layer.mistakes.append(Mistake(f"file {self._name}", reason))
            return
        for group, node in self._pairs(root, ""):
            if isinstance(node, yaml.MappingNode) and node.tag == _MAPPING:
                for key, value in self._pairs(node, f"{group}."):
                    self._store(f"{group}.{key}", value)
            elif not _is_empty(node):
                # This is not a valid group. Store it anyway, so that `load.py` reports it.
                self._store(group, node)

    def _store(self, path: str, node: yaml.Node) -> None:
        members = node.value if isinstance(node, yaml.SequenceNode) else ()
        for index, member in enumerate(members):
            if isinstance(member, yaml.MappingNode):
                self._pairs(member, f"{path}[{index}].")  # only to report invalid keys
        value = self._loader.construct_object(node, deep=True)
        places = tuple(self._place(member) for member in members)
        self._layer.set(path, Given(value, self._place(node), places))

    def _pairs(self, node: yaml.MappingNode, prefix: str) -> list[tuple[str, yaml.Node]]:
        """Returns a mapping's entries. Records a mistake for each duplicate or non-string key."""
        first_lines: dict[str, int] = {}
        for key, _ in node.value:
            if not isinstance(key, yaml.ScalarNode):
                mistake = Mistake(prefix.rstrip(".") or "file", "has a key that is not a string")
                self._layer.mistakes.append(mistake)
            elif key.value in first_lines:
                path = f"{prefix}{key.value}"
                reason = f"already set in line {first_lines[key.value]}"
                self._layer.mistakes.append(Mistake(path, reason, source=self._place(key)))
            else:
                first_lines[key.value] = key.start_mark.line + 1
        # Expand YAML's merge key, `<<`. The merged entries are placed first, so the mapping's own
        # entries replace them in `values_by_key`.
        self._loader.flatten_mapping(node)
        pairs = [(key, value) for key, value in node.value if isinstance(key, yaml.ScalarNode)]
        values_by_key = {key.value: value for key, value in pairs}
        return list(values_by_key.items())

    def _place(self, node: yaml.Node) -> str:
        return f"{self._name} line {node.start_mark.line + 1}"
