"""Merges the sources of configuration, validates the result, and reports all errors together.

Each source (file, environment, command line) is read into a `Layer`. A layer maps a setting's path,
such as `broker.port`, to a `Given`: the raw value and where it was set. Each error becomes a
`Mistake`. Mistakes are printed and logged, so they must never include a secret.
"""

import difflib
import os
import re
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path

from pydantic import ValidationError
from pydantic.fields import FieldInfo

from cluster.config.checks import cross_check
from cluster.config.fields import allowed
from cluster.config.groups import ApiKey
from cluster.config.layer import Given, Layer
from cluster.config.mistakes import ConfigError, Mistake
from cluster.config.model import LIST_PATHS, SECRET_PATHS, Config, groups, keys, shown
from cluster.config.numbers import MISSPELT
from cluster.config.sources import ENV_PREFIX, read_environment, read_file, read_overrides
from cluster.config.yaml_text import parse_members
from taskq.limits import NAME_PATTERN
from taskq.text.spelling import plain, strange_signs

API_KEYS = "auth.api_keys"
DATA_DIR = "persistence.data_dir"
# The fields of an API key whose values an error message may show.
_SHOWN_KEY_FIELDS = frozenset({"role", "queues", "name"})
# In an error about an API key, field names and values are shown only up to this length. A longer
# text might be a secret key or a hash that was put in the wrong place.
_SHOWN_LENGTH_MAX = 20


def load_config(
    path: Path | None, env: Mapping[str, str], overrides: Mapping[str, object]
) -> Config:
    """Loads and validates a node's configuration.

    - `path`: a YAML file, or None.
    - `env`: the environment. Variables of the form TASKQ_GROUP__KEY override the file.
    - `overrides`: maps `group.key` to a value, and overrides both other sources. A value of None is
      ignored.

    Raises `ConfigError`, which lists the mistakes of all sources.

    For example:

        config = load_config(Path("taskq.yaml"), os.environ, {"broker.port": 7000})
    """
    if path is None:
        return load_layers(Layer(), env, overrides)
    path = Path(os.path.expanduser(path))
    file = read_file(path)
    config = load_layers(file, env, overrides)
    if not file.values:
        config.warn(f"{path} contains no settings: it is empty or has only comments.")
    config.remember_file(path, partial(load_config, path, dict(env), dict(overrides)))
    return config


def load_layers(file: Layer, env: Mapping[str, str], overrides: Mapping[str, object]) -> Config:
    """Works like `load_config`, but takes a file that has already been read."""
    layers = [
        _normalize(layer) for layer in (file, read_environment(env), read_overrides(overrides))
    ]
    mistakes = [mistake for layer in layers for mistake in layer.mistakes]
    entries: dict[str, Given] = {}
    known = keys()
    for layer in layers:
        for name, entry in layer.values.items():
            if name in known:
                entries[name] = entry
            else:
                mistakes.append(_unknown_setting(name, entry))
    config, invalid = _validate(entries)
    config.remember({name: entry.source for name, entry in entries.items()})
    mistakes += invalid
    mistakes += _misspelt_variables(env)
    mistakes += _check_literal_folder(config, entries)
    # Contradictions are reported only between settings that are valid on their own.
    invalid_paths = _setting_paths(mistakes)
    mistakes += [
        _with_origin(mistake, entries)
        for mistake in cross_check(config)
        if invalid_paths.isdisjoint(mistake.paths)
    ]
    if mistakes:
        raise ConfigError(mistakes)
    return config


def _setting_paths(mistakes: Iterable[Mistake]) -> set[str]:
    """Returns the paths of the settings that have mistakes, without list indexes such as [0]."""
    return {mistake.path.partition("[")[0] for mistake in mistakes}


def _normalize(layer: Layer) -> Layer:
    """Returns a copy of `layer` that uses the standard spelling of each setting's name.

    For example, `MaxConnections` becomes `max_connections`. Lists that were given as YAML text are
    also parsed here.
    """
    names = {_comparable_name(name): name for name in keys()}
    normalized = Layer(mistakes=layer.mistakes)
    for name, entry in layer.values.items():
        path = names.get(_comparable_name(name), name)
        if path in LIST_PATHS and isinstance(entry.value, str):
            entry = Given(parse_members(plain(entry.value)), entry.source)
        normalized.set(path, entry)
    return normalized


def _comparable_name(name: str) -> str:
    """Returns `name` in lower case, without dashes, underscores or spaces between its words."""
    return re.sub(r"(?<=\w)[-_\s](?=\w)", "", plain(name)).lower()


def _validate(entries: Mapping[str, Given]) -> tuple[Config, list[Mistake]]:
    """Validates each setting on its own, and returns a `Config` and the mistakes.

    Invalid settings get their defaults, so that the remaining checks can still run.
    """
    try:
        return Config.model_validate(_nested(entries)), []
    except ValidationError as error:
        mistakes = _mistakes(error, entries)
    invalid_paths = _setting_paths(mistakes)
    rest = {name: entry for name, entry in entries.items() if name not in invalid_paths}
    return Config.model_validate(_nested(rest)), mistakes


def _nested(entries: Mapping[str, Given]) -> dict[str, dict[str, object]]:
    """Converts {"group.key": entry} into {"group": {"key": value}}, which pydantic expects."""
    nested: dict[str, dict[str, object]] = {}
    for name, entry in entries.items():
        group, _, key = name.partition(".")
        nested.setdefault(group, {})[key] = entry.value
    return nested


def _mistakes(error: ValidationError, entries: Mapping[str, Given]) -> list[Mistake]:
    """Converts pydantic's errors into at most one mistake per setting, list item or API key field.

    pydantic reports an error for each alternative of a union type. Only the first is kept.
    """
    by_path: dict[str, Mistake] = {}
    known = keys()
    for detail in error.errors(include_url=False, include_context=False, include_input=False):
        group, key, *location = detail["loc"]
        path = f"{group}.{key}"
        # Keep only the explanations of taskq's own parsers, which have the type `MISSPELT`.
        reason = detail["msg"] if detail["type"] == MISSPELT else ""
        mistake = _mistake(path, location, entries[path], known[path], reason)
        by_path.setdefault(mistake.path, mistake)
    return list(by_path.values())


def _mistake(
    path: str, location: list[int | str], entry: Given, field: FieldInfo, reason: str
) -> Mistake:
    """Describes the invalid value of the setting `path`.

    `location` leads to the invalid part of a nested value, such as `[0, "role"]`. `reason` is the
    parser's explanation, and may be empty.
    """
    place = path
    value = entry.value
    source = entry.source
    if location and isinstance(location[0], int):
        index = location[0]
        place = f"{path}[{index}]"
        source = entry.source_of(index)
        if isinstance(value, list):
            value = value[index]
        if path == API_KEYS and len(location) > 1 and isinstance(value, dict):
            return _mistake_in_api_key(place, str(location[1]), value, source)
    if value is None or value == "":
        reason = "is empty; remove it to use the default"
    elif not reason and path not in SECRET_PATHS:
        unusual_characters = strange_signs(str(value))
        if unusual_characters:
            reason = f"contains {unusual_characters}"
    text = f"must be {allowed(field)}"
    if reason:
        text = f"{reason}; {text}"
    shown_value = "" if value is None else shown(path, value)
    return Mistake(place, text, shown_value, source)


def _mistake_in_api_key(place: str, part: str, key: Mapping[str, object], source: str) -> Mistake:
    """Describes the invalid field `part` of an API key, without revealing a secret."""
    field = ApiKey.model_fields.get(part)
    value = key.get(part)
    where = ", ".join(filter(None, (source, _key_label(key))))  # "taskq.yaml line 3, key NAME"
    if field is None:
        # An unknown field's value may be the secret key, so it is never shown. The field's name
        # could also be the key, so it is shown only if it is a short identifier.
        path = place
        if len(part) <= _SHOWN_LENGTH_MAX and part.isidentifier():
            path = f"{place}.{part}"
        return Mistake(
            path, f"unknown field; expected {_join_with_or(ApiKey.model_fields)}", "", where
        )
    if part not in key:
        return Mistake(f"{place}.{part}", f"is missing; must be {allowed(field)}", "", where)
    may_show = part in _SHOWN_KEY_FIELDS and len(repr(value)) <= _SHOWN_LENGTH_MAX
    text = shown(f"{place}.{part}", value) if may_show else "(hidden)"
    return Mistake(f"{place}.{part}", f"must be {allowed(field)}", text, where)


def _key_label(key: Mapping[str, object]) -> str:
    """Returns "key NAME" if the API key has a valid name, and otherwise an empty string."""
    name = key.get("name")
    return f"key {name}" if isinstance(name, str) and re.fullmatch(NAME_PATTERN, name) else ""


def _join_with_or(names: Iterable[str]) -> str:
    *others, last = names
    return f"{', '.join(others)} or {last}"


def _check_literal_folder(config: Config, entries: Mapping[str, Given]) -> list[Mistake]:
    """Reports a data folder that an earlier version created under the unexpanded name.

    Earlier versions treated `~` and quotes as part of the folder's name. Without this check, an
    upgraded node would silently use another folder and leave its data behind.
    """
    entry = entries.get(DATA_DIR)
    if entry is None or not isinstance(entry.value, str) or not entry.value:
        return []
    literal = Path(entry.value)
    folder = config.persistence.data_dir
    if literal == folder or not os.path.lexists(literal):
        return []
    reason = (
        f"expands to {folder}, but an earlier version created a folder with this literal name in"
        f" {Path.cwd()}: move it to {folder}, or write ./{literal} to keep using it"
    )
    return [Mistake(DATA_DIR, reason, shown(DATA_DIR, entry.value), entry.source)]


def _with_origin(mistake: Mistake, entries: Mapping[str, Given]) -> Mistake:
    """Adds the setting's value and source to a mistake from `cross_check`."""
    path, bracket, index = mistake.path.partition("[")
    entry = entries.get(path)
    if entry is None:
        return mistake
    source = entry.source
    if bracket:
        source = entry.source_of(int(index.rstrip("]")))
    return Mistake(mistake.path, mistake.reason, shown(path, entry.value), source, mistake.paths)


def _unknown_setting(path: str, entry: Given) -> Mistake:
    """Describes a name that is not a setting, and suggests similar names."""
    group, dot, key = path.partition(".")
    if not dot and group in groups():
        reason = "is a group: put its keys on separate lines below it"
        return Mistake(path, reason, shown(path, entry.value), entry.source)
    likely = _suggestions(path, key)
    hint = f"; did you mean {' or '.join(likely)}?" if likely else ""
    # The value is not shown, because the misspelt setting may be a secret.
    problem = "unknown group" if group not in groups() else "unknown key"
    return Mistake(path, f"{problem}{hint}", source=entry.source)


def _suggestions(path: str, key: str) -> list[str]:
    """Returns the names that the user may have meant by the unknown `path`.

    `key` is the part of `path` after the dot. The same key in another group is preferred to a name
    with a similar spelling.
    """
    if not key:
        # A single word is either a misspelt group, or a key without its group.
        near_groups = difflib.get_close_matches(path.rstrip("."), list(groups()), n=1, cutoff=0.6)
        return near_groups or _paths_with_key(path)
    if path.strip("_") in keys():  # an extra underscore, as in TASKQ__BROKER__PORT
        return [path.strip("_")]
    elsewhere = _paths_with_key(key)
    return elsewhere or difflib.get_close_matches(path, list(keys()), n=1, cutoff=0.7)


def _paths_with_key(key: str) -> list[str]:
    return [name for name in keys() if name.partition(".")[2] == key]


def _misspelt_variables(env: Mapping[str, str]) -> list[Mistake]:
    """Reports the variables that have one underscore, not two, between group and key.

    Such a variable may belong to the user's app if the setting has its own variable, too.
    """
    paths = {f"{ENV_PREFIX}{path.replace('.', '_')}".upper(): path for path in keys()}
    names = {name.upper() for name in env}
    mistakes = []
    for name, value in sorted(env.items()):
        path = paths.get(name.upper())
        # Kubernetes sets TASKQ_BROKER_PORT=tcp://... for a service called taskq-broker.
        if path is None or not value or value.startswith(("tcp://", "udp://")):
            continue
        intended = ENV_PREFIX + path.replace(".", "__").upper()
        if intended not in names:
            mistakes.append(Mistake(name, f"is no setting; did you mean {intended}?"))
    return mistakes
