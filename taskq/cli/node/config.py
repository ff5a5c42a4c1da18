"""Implements `taskq config`, which validates a node's configuration and shows its values."""

import dataclasses
import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.processes.process import require_broker_packages
from taskq.cli.terminal.output import note, print_json, print_text, show

if TYPE_CHECKING:
    from cluster.config import Config


@click.command("config", cls=Command)
@click.option(
    "--config",
    "path",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Configuration file (YAML).",
)
@click.option("--example", is_flag=True, help="Print an example file that explains all settings.")
@click.option("--check", is_flag=True, help="Only check whether the configuration is valid.")
@json_option
def config_command(path: Path | None, example: bool, check: bool, as_json: bool) -> None:
    """Show the configuration of a node: every value and where it was set.

    Environment variables, such as TASKQ_BROKER__PORT=7000, override the file. --check also reads
    the certificate files, so run it as the broker's user and in the broker's working folder.
    """
    require_broker_packages("config")
    from cluster.config import load_config
    from cluster.config.effective import effective
    from cluster.config.page import example_yaml

    if example:
        print_text(example_yaml().rstrip("\n"))
        return
    config = load_config(path, os.environ, {})
    if check:
        _check_certificates(config)
    warnings = config.warnings()
    if as_json:
        settings = []
        if not check:
            settings = [dataclasses.asdict(setting) for setting in effective(config)]
        print_json({"valid": True, "warnings": warnings, "settings": settings})
        return
    if check:
        print_text("The configuration is valid.")
    else:
        from rich.text import Text

        from taskq.cli.terminal.table import table

        rows = [
            (
                setting.path,
                Text(setting.value, style="" if setting.value == setting.default else "bold"),
                setting.unit,
                setting.source,
            )
            for setting in effective(config)
        ]
        columns = ("key", "value", "unit", "set by")
        show(table("Configuration", columns, rows, keep=("key",), spare=("unit",)))
    for warning in warnings:
        note(f"Warning: {warning}")


def _check_certificates(config: Config) -> None:
    """Raises Failure if a node would refuse to start with the configured certificates."""
    from cluster.certificates.errors import CertificatesRefused
    from cluster.config_translation import port_security_of

    try:
        port_security_of(config)  # This loads the certificates, as a starting node does.
    except CertificatesRefused as error:
        raise Failure(f"The certificates cannot be used: {error}") from error
