"""The group `taskq backup`."""

from __future__ import annotations

import click

from taskq.cli.backup.create import create_backup
from taskq.cli.backup.examine import list_backups, verify_backup
from taskq.cli.backup.restore import bootstrap_backup, restore_backup


@click.group(
    "backup",
    commands=[create_backup, list_backups, verify_backup, restore_backup, bootstrap_backup],
)
def backup_command() -> None:
    """Take a backup of a running cluster, check it, restore it.

    Backups are kept in files or in S3 (s3://BUCKET/KEY). S3 is configured with the usual variables,
    such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_PROFILE, AWS_REGION and AWS_ENDPOINT_URL.
    """
