"""Implements the `taskq maps` commands.

A map is a small key-value store that the cluster keeps alongside its tasks. Each key has a version,
which increases whenever the key is written.
"""

import base64
import json
import os
from collections.abc import Callable
from functools import wraps
from itertools import islice
from typing import Any, BinaryIO

import click

from taskq.cli.command import DURATION, CommandGroup, Failure, confirm, pass_client
from taskq.cli.terminal.output import note, print_answer, print_json, show, write_bytes
from taskq.cli.terminal.quantity import count_text, counted, size_text
from taskq.client import Client
from taskq.messages.maps import GetKeys, Pair

# The number of characters of a value that a table row shows.
_PREVIEW_LENGTH = 60
_UTF8_CHARACTER_SIZE_MAX = 4

map_argument = click.argument("name", metavar="MAP")
ttl_option = click.option("--ttl", type=DURATION, help="Delete the key after this time, e.g. 1h.")
version_option = click.option(
    "--if-version",
    type=click.IntRange(0),
    metavar="N",
    help="Act only if the key has this version. 0 requires that the key does not exist.",
)


def key_argument(function: Callable[..., None]) -> Callable[..., None]:
    """Adds KEY and `--json-key` to a command, which receives the decoded key as `key`."""

    @click.argument("key")
    @click.option("--json-key", is_flag=True, help='KEY is a JSON string, such as "a\\u0000b".')
    @wraps(function)
    def run(key: str, json_key: bool, **others: object) -> None:
        function(key=_parse_key(key, json_key), **others)

    return run


def _parse_key(argument: str, is_json: bool) -> str:
    try:
        text = os.fsencode(argument).decode()  # Decode as UTF-8, regardless of the locale.
        key = json.loads(text) if is_json else text
        if isinstance(key, str) and key:
            # A JSON escape such as "\ud800" produces invalid Unicode.
            key.encode()  # Raises UnicodeError in that case.
            return key
    except UnicodeError:
        raise click.BadParameter("must be UTF-8 text", param_hint="KEY") from None
    except ValueError, RecursionError:
        pass  # Invalid JSON is reported below.
    problem = "must be a JSON string that is not empty" if is_json else "must not be empty"
    raise click.BadParameter(problem, param_hint="KEY")


def value_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds VALUE and `--file`; `_read_value` reads them."""
    file = click.option(
        "--file", type=click.File("rb"), help="File with the value; - is standard input."
    )
    return click.argument("value", required=False)(file(function))


def _read_value(value: str | None, file: BinaryIO | None) -> bytes:
    if value is not None and file is None:
        return os.fsencode(value)  # Keep the original bytes, even if they are not UTF-8.
    if value is None and file is not None:
        return file.read()
    raise click.UsageError("Specify either VALUE or --file.")


def _document(pair: Pair) -> dict[str, Any]:
    """Returns a pair for `--json`. The value is given as base64, and as text if it is UTF-8."""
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
    """Show all maps with their size and number of keys."""
    maps = client.maps.list()
    if as_json:
        print_json({"maps": maps})
    elif maps:
        from taskq.cli.terminal.table import table

        rows = [
            (summary.map, count_text(summary.key_count), size_text(summary.size))
            for summary in maps
        ]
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
    # Fetch one extra key to find out whether the list is truncated.
    pairs = list(islice(client.maps[name].pairs(prefix=prefix, after=after), limit + 1))
    has_more = len(pairs) > limit
    pairs = pairs[:limit]
    if as_json:
        print_json({"map": name, "keys": [_document(pair) for pair in pairs], "more": has_more})
        return
    if not pairs:
        note(f"Map {name} has no {'such ' if prefix or after else ''}keys.")
        return
    from taskq.cli.terminal.table import table

    rows = [
        (pair.key, pair.version, size_text(len(pair.value)), _value_preview(pair)) for pair in pairs
    ]
    columns = ("key", "version", "size", "value")
    numbers = ("version", "size")
    show(table(f"Map {name}", columns, rows, numbers=numbers, spare=numbers))
    if has_more:
        note(f"There are more keys: --limit {limit * 10} shows up to {limit * 10}.")


def _value_preview(pair: Pair) -> str:
    # Decode enough bytes for one extra character, to find out whether the text must be shortened.
    size = (_PREVIEW_LENGTH + 1) * _UTF8_CHARACTER_SIZE_MAX
    text = pair.value[:size].decode(errors="backslashreplace")
    if len(text) <= _PREVIEW_LENGTH:
        return text
    return text[: _PREVIEW_LENGTH - 1] + "…"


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

    This replaces the key's value and TTL. If --if-version does not match, the exit code is 1.
    """
    version = client.maps[name].set(key, _read_value(value, file), **options)
    if version is None:
        wanted = options["if_version"]
        reason = f"does not have version {wanted}" if wanted else "exists"
        raise Failure(f"Nothing was stored: key {key!r} {reason}.")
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

    The new key sorts after all previously appended keys.
    """
    key = client.maps[name].append(_read_value(value, file), ttl=ttl)
    # The generated key is the value's version number, as text.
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

    A missing key counts as 0. --ttl applies only if the key is new.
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

    If the key is missing or --if-version does not match, the exit code is 1.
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

    Keys that are set while the command waits for confirmation are kept.
    """
    version = None
    if not yes:
        # Read an arbitrary key, because the reply includes the map's key count and latest version.
        # Clearing only up to that version spares any keys that are written during the prompt.
        snapshot = client.call(GetKeys(name, ["any"]))
        version = snapshot.version
        if snapshot.key_count:
            question = f"Delete {counted(snapshot.key_count, 'key')} of map {name}?"
            confirm(question, "delete", "deleted")
    count = client.maps[name].clear(up_to_version=version)
    print_answer({"map": name, "deleted": count}, f"{counted(count, 'key')} deleted.", as_json)
