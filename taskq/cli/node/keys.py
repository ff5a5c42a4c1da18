"""Implements `taskq keys`, which creates API keys without connecting to a cluster.

Clients use the key itself. Nodes get an *entry* for their `auth.api_keys` setting, which contains
the key's hash and its permissions.
"""

import json
import re
import secrets
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from taskq.cli.command import CommandGroup, Failure, json_option
from taskq.cli.private_file import write_private
from taskq.cli.terminal.output import note, print_answer, print_json, print_text
from taskq.client.network.credential import FILE_SIZE_MAX, hash_of
from taskq.limits import NAME_PATTERN
from taskq.messages.roles import ROLES
from taskq.text.encoding import NotText, decode
from taskq.text.spelling import trimmed

# This prefix lets people and secret scanners recognise a key.
PREFIX = "tq_"
# The number of random bytes in a key. Such a key cannot be guessed, so its hash needs no salt.
RANDOM_SIZE = 24
# A key with fewer characters might be guessed from its hash, so `taskq keys hash` warns about it.
LENGTH_SAFE = 22
# The maximum number of characters that the protocol allows in a key.
LENGTH_MAX = 500
# The rules for a key's name and queue pattern. They match the rules of `auth.api_keys`.
_NAME = re.compile(NAME_PATTERN)
_QUEUES_SIZE_MAX = 200


def _check_name(_context: click.Context, option: click.Parameter, value: str | None) -> str | None:
    if value is not None and not _NAME.fullmatch(value):
        raise click.BadParameter("must be 1 to 64 characters from A-Z a-z 0-9 . _ -", param=option)
    return value


def _check_queue_pattern(_context: click.Context, option: click.Parameter, value: str) -> str:
    if not 0 < len(value) <= _QUEUES_SIZE_MAX:
        raise click.BadParameter(f"must be 1 to {_QUEUES_SIZE_MAX} characters long", param=option)
    return value


def _entry_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the options for an entry: `role`, `queues` and `name`."""
    role = click.option(
        "--role",
        type=click.Choice(ROLES),
        required=True,
        help="viewer: only read. producer: submit, cancel and read. worker: claim and finish"
        " tasks, submit and await others. admin: everything.",
    )
    queues = click.option(
        "--queues",
        metavar="PATTERN",
        default="*",
        show_default=True,
        callback=_check_queue_pattern,
        help="Queues that the key may access, as a pattern such as 'mail.*'.",
    )
    name = click.option("--name", callback=_check_name, help="Name of the key in logs.")
    return role(queues(name(function)))


def entry_of(digest: str, role: str, queues: str, name: str | None) -> dict[str, str]:
    """Returns the `auth.api_keys` entry for the key whose hash is `digest`."""
    entry = {"role": role, "queues": queues, "hash": digest}
    if name is None:
        return entry
    return {"name": name, **entry}


def as_yaml(entry: dict[str, str]) -> str:
    """Formats an entry as a YAML list item on one line."""
    return "- {" + ", ".join(f"{key}: {json.dumps(text)}" for key, text in entry.items()) + "}"


@click.group("keys", cls=CommandGroup)
def keys_command() -> None:
    """Create API keys for auth.api_keys."""


@keys_command.command("create")
@_entry_options
@click.option(
    "--key-file",
    metavar="FILE",
    type=click.Path(path_type=Path),
    help="Write the key into a new FILE that only you can read, instead of printing it.",
)
@json_option
def create_key(
    role: str, queues: str, name: str | None, key_file: Path | None, as_json: bool
) -> None:
    """Create a key. Print it once, with its entry for the configuration.

    Give the key to clients and workers, in TASKQ_API_KEY or TASKQ_URL. Add the entry to
    auth.api_keys on every node. The entry contains only a hash, which cannot be used to connect.
    """
    key = PREFIX + secrets.token_urlsafe(RANDOM_SIZE)
    entry = entry_of(hash_of(key), role, queues, name)
    if key_file is not None:
        write_private(key_file, f"{key}\n".encode())
    if as_json:
        print_json({"key": None if key_file is not None else key, "entry": entry})
        return
    if key_file is None:
        note("The key (it will not be shown again):")
        print_text(key)
    else:
        note(f"The key is in {key_file}: TASKQ_API_KEY=@{key_file}")
    note("Add this entry to auth.api_keys on every node (auth.enabled must be true):")
    print_text(as_yaml(entry))


@keys_command.command("hash")
@_entry_options
@json_option
def hash_key(role: str, queues: str, name: str | None, as_json: bool) -> None:
    """Print the entry for an existing key.

    The key is read from standard input, or asked for at a terminal. It is not an argument, because
    everybody on the machine can read a command line.
    """
    entry = entry_of(hash_of(_read_key()), role, queues, name)
    print_answer({"entry": entry}, as_yaml(entry), as_json)


def _decode_key(raw: bytes) -> str:
    try:
        return trimmed(decode(raw))
    except NotText as error:
        raise Failure(f"Standard input {error}.") from None


def _read_key() -> str:
    if sys.stdin.isatty():
        key: str = click.prompt("Key", hide_input=True, err=True)
    else:
        key = _decode_key(sys.stdin.buffer.read(FILE_SIZE_MAX))
    if not key or any(character.isspace() for character in key):
        raise Failure("Standard input must contain exactly one key, without spaces.")
    if len(key) > LENGTH_MAX:
        raise Failure(f"A key must be at most {LENGTH_MAX} characters long.")
    if len(key) < LENGTH_SAFE:
        note(
            "Warning: a short key can be guessed from its hash. To generate one, use"
            " `taskq keys create --role ROLE`."
        )
    return key
