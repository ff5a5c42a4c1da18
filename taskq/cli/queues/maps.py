"""`taskq maps`: list, keys, get, set, append, add, delete, clear."""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Callable
from functools import wraps
from itertools import islice
from typing import Any, BinaryIO

import click

from taskq.cli.command import DURATION, CommandGroup, Failure, Function, confirm, pass_client
from taskq.cli.terminal.output import note, print_answer, print_json, show, write_bytes
from taskq.cli.terminal.quantity import count_text, counted, size_text
from taskq.client import Client
from taskq.messages.maps import GetKeys, Pair

# Bytes of a value that a row shows.
_VALUE_SIZE_SHOWN = 60

map_argument = click.argument("name", metavar="MAP")
ttl_option = click.option("--ttl", type=DURATION, help="Delete the key after this time, e.g. 1h.")
version_option = click.option(
    "--if-version",
    type=click.IntRange(0),
    metavar="N",
    help="Only if the key has this version; 0: only if it is missing.",
)


def key_argument(function: Callable[..., None]) -> Callable[..., None]:
    """Adds KEY and `--json-key`, and passes the command the `key` that they mean."""

    @click.argument("key")
    @click.option("--json-key", is_flag=True, help='KEY is a JSON string, such as "a\\u0000b".')
    @wraps(function)
    def run(key: str, json_key: bool, **others: Any) -> None:
        function(key=_key(key, json_key), **others)

    return run


def _key(given: str, is_json: bool) -> str:
    try:
        text = os.fsencode(given).decode()  # whatever the locale is
        key = json.loads(text) if is_json else text
        if isinstance(key, str) and key.encode():
            return key
    except UnicodeError:
        raise click.BadParameter("must be UTF-8 text", param_hint="KEY") from None
    except (ValueError, RecursionError):
        pass
    what = "must be a JSON string that is not empty" if is_json else "must not be empty"
    raise click.BadParameter(what, param_hint="KEY")


def value_options(function: Function) -> Function:
    """Adds VALUE and `--file`; `_value` reads them."""
    file = click.option(
        "--file", type=click.File("rb"), help="File with the value; - is standard input."
    )
    return click.argument("value", required=False)(file(function))


def _value(value: str | None, file: BinaryIO | None) -> bytes:
    if value is not None and file is None:
        return os.fsencode(value)  # the bytes as they were typed, also if they are not UTF-8
    if value is None and file is not None:
        return file.read()
    raise click.UsageError("Specify either VALUE or --file.")


def _document(pair: Pair) -> dict[str, Any]:
    """A key for `--json`, with its value as base64, and also as text if it is UTF-8."""
    try:
        text = pair.value.decode()
    except UnicodeDecodeError:
        text = None
    encoded = base64.b64encode(pair.value).decode()
    return {"key": pair.key, "version": pair.version, "value": text, "value_base64": encoded}


@click.group("maps", cls=CommandGroup)
def maps_command() -> None:
    """List maps; read, set and delete their keys.

    A key or value that begins with a hyphen goes after --, as in `taskq maps get m -- -1`.
    """


@maps_command.command("list")
@pass_client
def list_maps(client: Client, as_json: bool) -> None:
    """Show all maps with the count and the size of their keys."""
    maps = client.maps.list()
    if as_json:
        print_json({"maps": maps})
    elif maps:
        from taskq.cli.terminal.table import table

        rows = [(one.map, count_text(one.key_count), size_text(one.size)) for one in maps]
        show(table("Maps", ("map", "keys", "size"), rows, numbers=("keys", "size")))
    else:
        note("No maps. `taskq maps set MAP KEY VALUE` creates one.")


@maps_command.command("keys")
@map_argument
@click.option("--prefix", default="", help="Only keys that begin with this text.")
@click.option("--after", metavar="KEY", help="Only keys that sort after this one.")
@click.option("--limit", type=click.IntRange(1), default=50, show_default=True)
@pass_client
def list_keys(
    client: Client, name: str, prefix: str, after: str | None, limit: int, as_json: bool
) -> None:
    """Show the keys of a map in order, with the beginning of each value."""
    found = list(islice(client.maps[name].pairs(prefix=prefix, after=after), limit + 1))
    more, found = len(found) > limit, found[:limit]
    if as_json:
        print_json({"map": name, "keys": [_document(pair) for pair in found], "more": more})
        return
    if not found:
        note(f"Map {name} has no {'such ' if prefix or after else ''}keys.")
        return
    from taskq.cli.terminal.table import table

    rows = [(one.key, one.version, size_text(len(one.value)), _beginning(one)) for one in found]
    columns, numbers = ("key", "version", "size", "value"), ("version", "size")
    show(table(f"Map {name}", columns, rows, numbers=numbers, spare=numbers))
    if more:
        note(f"There are more keys: --limit {limit * 10} shows up to {limit * 10}.")


def _beginning(pair: Pair) -> str:
    text = pair.value[: 4 * _VALUE_SIZE_SHOWN + 4].decode(errors="backslashreplace")
    return text if len(text) <= _VALUE_SIZE_SHOWN else text[: _VALUE_SIZE_SHOWN - 1] + "…"


@maps_command.command("get")
@map_argument
@key_argument
@click.option("--wait", type=DURATION, default=0.0, help="Wait this long for a missing key.")
@pass_client
def get_key(client: Client, name: str, key: str, wait: float, as_json: bool) -> None:
    """Write the value of a key to standard output.

    The bytes are written unchanged, or as text on a terminal. If the key is missing, the exit code
    is 1.
    """
    pair = client.maps[name].pair(key, wait=wait)
    if pair is None:
        raise Failure(f"Map {name} has no key {key!r}.")
    if as_json:
        print_json({"map": name, **_document(pair)})
    else:
        write_bytes(pair.value)


@maps_command.command("set")
@map_argument
@key_argument
@value_options
@ttl_option
@version_option
@click.option("--evictable", is_flag=True, help="If maps are full, the key may be deleted early.")
@pass_client
def set_key(
    client: Client,
    name: str,
    key: str,
    value: str | None,
    file: BinaryIO | None,
    as_json: bool,
    **options: Any,
) -> None:
    """Store a value under a key.

    It replaces the key's value and TTL. If --if-version does not hold, the exit code is 1.
    """
    version = client.maps[name].set(key, _value(value, file), **options)
    if version is None:
        wanted = options["if_version"]
        why = f"does not have version {wanted}" if wanted else "exists"
        raise Failure(f"Nothing was stored: key {key!r} {why}.")
    document = {"map": name, "key": key, "version": version}
    print_answer(document, f"Key {key!r} stored with version {version}.", as_json)


@maps_command.command("append")
@map_argument
@value_options
@ttl_option
@pass_client
def append_value(
    client: Client,
    name: str,
    value: str | None,
    file: BinaryIO | None,
    ttl: float | None,
    as_json: bool,
) -> None:
    """Store a value under a new key, and print the key.

    The key sorts after all that were appended before.
    """
    key = client.maps[name].append(_value(value, file), ttl=ttl)
    print_answer({"map": name, "key": key, "version": int(key)}, key, as_json)


@maps_command.command("add")
@map_argument
@key_argument
@click.option("--amount", type=int, default=1, show_default=True, help="May be negative.")
@ttl_option
@pass_client
def add_to_key(
    client: Client, name: str, key: str, amount: int, ttl: float | None, as_json: bool
) -> None:
    """Add to a counter and print the sum.

    A missing key counts as 0. Only such a key gets --ttl.
    """
    total = client.maps[name].add(key, amount, ttl=ttl)
    print_answer({"map": name, "key": key, "sum": total}, str(total), as_json)


@maps_command.command("delete")
@map_argument
@key_argument
@version_option
@pass_client
def delete_key(client: Client, name: str, key: str, if_version: int | None, as_json: bool) -> None:
    """Delete a key.

    If the key is missing or --if-version does not hold, the exit code is 1.
    """
    if not client.maps[name].delete(key, if_version=if_version):
        version = "" if if_version is None else f" with version {if_version}"
        raise Failure(f"Nothing was deleted: map {name} has no key {key!r}{version}.")
    print_answer({"map": name, "deleted": 1}, f"Key {key!r} deleted.", as_json)


@maps_command.command("clear")
@map_argument
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_client
def clear_map(client: Client, name: str, yes: bool, as_json: bool) -> None:
    """Delete all keys of a map.

    Keys that are set while the question is open stay.
    """
    version = None
    if not yes:
        now = client.call(GetKeys(name, ["any"]))
        version = now.version
        if now.key_count:
            question = f"Delete {counted(now.key_count, 'key')} of map {name}?"
            confirm(question, "delete", "deleted")
    count = client.maps[name].clear(up_to_version=version)
    print_answer({"map": name, "deleted": count}, f"{counted(count, 'key')} deleted.", as_json)
