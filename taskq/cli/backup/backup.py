"""Defines the `taskq backup` group and its read-only commands, `list` and `verify`."""

from typing import Any

import click

from taskq.backup import series
from taskq.backup.contents import Contents
from taskq.cli.backup.create import create_backup
from taskq.cli.backup.files import (
    backup_table,
    cluster_option,
    head_document,
    locate_backup,
    opened,
    size_progress,
    time_text,
)
from taskq.cli.backup.restore import bootstrap_backup, restore_backup
from taskq.cli.backup.salvage import salvage_backup
from taskq.cli.command import Command, json_option
from taskq.cli.terminal.output import print_json, print_text, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, size_text


@click.command("list", cls=Command)
@click.argument("folder")
@json_option
def list_backups(folder: str, as_json: bool) -> None:
    """List the backups in FOLDER or under s3://BUCKET/PREFIX/, the newest first.

    Backups are the files whose names end in .backup. The list shows whether each file is complete.
    To check the whole content of a backup, use `taskq backup verify`.
    """
    store = locate_backup(folder, folder=True).store
    backups = series.backups(store)
    # Whether each backup is complete, or None if it is unreadable because S3 has archived it.
    complete: list[bool | None] = []
    with status_line() as show_status:
        for backup in backups:
            complete.append(series.is_complete(store, backup))
            show_status(
                f"{count_text(len(complete))} of {count_text(len(backups))} backups checked"
            )
    listed = list(zip(backups, complete, strict=True))
    if as_json:
        documents = [
            _document(store.path(backup.name), backup, is_complete)
            for backup, is_complete in listed
        ]
        print_json({"backups": documents})
    elif not backups:
        print_text(f"There are no backups in {store.path('')}")
    else:
        from taskq.cli.terminal.table import table

        columns = ("name", "taken", "cluster", "size", "complete")
        rows = [
            (
                backup.name,
                # An empty `cluster` marks an unreadable file, whose time is unknown.
                time_text(backup.taken) if backup.cluster else "",
                backup.cluster,
                size_text(backup.size),
                {True: "yes", False: "NO", None: "archived"}[is_complete],
            )
            for backup, is_complete in listed
        ]
        title = f"Backups in {store.path('')}"
        spare = ("cluster", "taken")  # These columns are hidden if the terminal is too narrow.
        show(table(title, columns, rows, numbers=("size",), keep=columns, spare=spare))


def _document(path: str, backup: series.Backup, complete: bool | None) -> dict[str, Any]:
    """Returns the entry of a backup in the JSON output of `taskq backup list`."""
    return {
        "file": path,
        # An empty `cluster` marks an unreadable file, whose time is unknown.
        "taken": backup.taken if backup.cluster else None,
        "cluster": backup.cluster,
        "size": backup.size,
        "complete": complete,
    }


@click.command("verify", cls=Command)
@click.argument("file")
@cluster_option
@json_option
def verify_backup(file: str, cluster: str, as_json: bool) -> None:
    """Read all of FILE, check every checksum, and count the tasks.

    FILE is a path, s3://BUCKET/KEY, or - for standard input. If FILE is a folder or an S3 prefix
    that ends in a slash, the newest complete backup in it is used.
    """
    contents = Contents()
    with opened(file, cluster) as (path, reader, size), size_progress(size) as show_progress:
        for chunk in reader.chunks():
            contents.add(chunk)
            show_progress(reader.size)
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
        show(backup_table(f"Backup {path}: valid", document))


@click.group(
    "backup",
    commands=[
        create_backup,
        list_backups,
        verify_backup,
        restore_backup,
        bootstrap_backup,
        salvage_backup,
    ],
)
def backup_command() -> None:
    """Take a backup of a running cluster, check it, restore it.

    Backups are kept in files or in S3 (s3://BUCKET/KEY). S3 is configured with the usual variables,
    such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_PROFILE, AWS_REGION and AWS_ENDPOINT_URL.
    """
