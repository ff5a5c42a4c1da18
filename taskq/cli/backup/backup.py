"""The group `taskq backup`, with the commands that only read: `list` and `verify`."""

from __future__ import annotations

from typing import Any

import click

from taskq.backup import series
from taskq.backup.contents import Contents
from taskq.cli.backup.create import create_backup
from taskq.cli.backup.files import (
    cluster_option,
    facts,
    head_document,
    located,
    opened,
    size_progress,
    time_text,
)
from taskq.cli.backup.restore import bootstrap_backup, restore_backup
from taskq.cli.command import Command, json_option
from taskq.cli.terminal.output import print_json, print_text, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, size_text


@click.command("list", cls=Command)
@click.argument("folder")
@json_option
def list_backups(folder: str, as_json: bool) -> None:
    """List the backups in FOLDER or under s3://BUCKET/PREFIX/, the newest first.

    These are the files that end in .backup. The list tells whether each is complete; only `verify`
    reads all of a backup.
    """
    store = located(folder, folder=True).store
    found = series.backups(store)
    complete: list[bool | None] = []
    with status_line() as tell:
        for one in found:
            complete.append(series.is_complete(store, one))
            tell(f"{count_text(len(complete))} of {count_text(len(found))} backups checked")
    listed = list(zip(found, complete, strict=True))
    if as_json:
        print_json({"backups": [_document(store.path(one.name), one, ok) for one, ok in listed]})
    elif not found:
        print_text(f"There are no backups in {store.path('')}")
    else:
        from taskq.cli.terminal.table import table

        columns = ("name", "taken", "cluster", "size", "complete")
        rows = [
            (
                one.name,
                time_text(one.taken) if one.cluster else "",
                one.cluster,
                size_text(one.size),
                {True: "yes", False: "NO", None: "archived"}[ok],
            )
            for one, ok in listed
        ]
        title = f"Backups in {store.path('')}"
        spare = ("cluster", "taken")
        show(table(title, columns, rows, numbers=("size",), keep=columns, spare=spare))


def _document(path: str, backup: series.Backup, complete: bool | None) -> dict[str, Any]:
    taken = backup.taken if backup.cluster else None
    about = {"taken": taken, "cluster": backup.cluster, "size": backup.size}
    return {"file": path, **about, "complete": complete}


@click.command("verify", cls=Command)
@click.argument("file")
@cluster_option
@json_option
def verify_backup(file: str, cluster: str, as_json: bool) -> None:
    """Read all of FILE, check every checksum, and count the tasks.

    FILE is a path, s3://BUCKET/KEY, or - for standard input. A folder, or a prefix that ends in a
    slash, means its newest complete backup.
    """
    contents = Contents()
    with opened(file, cluster) as (path, reader, size), size_progress(size) as reach:
        for chunk in reader.chunks():
            contents.add(chunk)
            reach(reader.size)
        contents.check()
    document = head_document(reader.head) | {
        "size": reader.size,
        "sha256": reader.sha256,
        "tasks": contents.tasks,
        "states": contents.states,
        "queues": contents.queues,
        "workers": contents.workers,
        "cluster_time": contents.elapsed_ms / 1000,
    }
    if as_json:
        print_json({"file": path, "whole": True, **document})
    else:
        show(facts(f"Backup {path}: valid", document))


@click.group(
    "backup",
    commands=[create_backup, list_backups, verify_backup, restore_backup, bootstrap_backup],
)
def backup_command() -> None:
    """Take a backup of a running cluster, check it, restore it.

    Backups are kept in files or in S3 (s3://BUCKET/KEY). S3 is configured with the usual variables,
    such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_PROFILE, AWS_REGION and AWS_ENDPOINT_URL.
    """
