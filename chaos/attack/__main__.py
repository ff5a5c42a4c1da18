"""Runs the security tests, and updates their table in SECURITY.md. Used by `make attack`."""

import asyncio
import sys
import tempfile
from pathlib import Path

import click

from chaos.attack import page
from chaos.attack.namespace import has_namespaces
from chaos.attack.rows import FORMS, PROTECTED, ROWS
from chaos.attack.run import run
from chaos.attack.scene import Amount
from chaos.record import append

SECURITY = Path(__file__).parents[2] / "SECURITY.md"


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--minutes", default=2.0, show_default=True, help="How long to send random bytes.")
@click.option("--crowd", default=10_000, show_default=True, help="Number of idle connections.")
@click.option("--tries", default=300, show_default=True, help="Number of attempts of each kind.")
@click.option(
    "--only",
    "names",
    multiple=True,
    metavar="ROW",
    help="Run only this attack, or those for one cluster setup: plain, tls, gateway or protected.",
)
@click.option("--short", is_flag=True, help="Run brief attacks concurrently, as CI does.")
@click.option("--home", metavar="FOLDER", help="Keep the nodes' data and logs in this folder.")
@click.option("--no-keep", is_flag=True, help="Print the results without recording them.")
def main(
    minutes: float,
    crowd: int,
    tries: int,
    names: tuple[str, ...],
    short: bool,
    home: str | None,
    no_keep: bool,
) -> None:
    """Start test clusters, attack all their ports, and measure the cost to the nodes.

    The exit code is 1 if an attack gained access or harmed a node.
    """
    unknown = set(names) - {row.name for row in ROWS} - set(FORMS)
    if unknown:
        known = ", ".join(row.name for row in ROWS)
        raise click.UsageError(f"no row {', '.join(sorted(unknown))}; there are: {known}")
    rows = list(ROWS)
    if names:
        rows = [row for row in rows if row.name in names or row.form in names]
    if any(row.form == PROTECTED for row in rows) and not has_namespaces():
        raise click.UsageError(
            "the attack on protected mode needs a network namespace (`unshare` and `ip`): run this"
            " as root, or choose other attacks with --only"
        )
    amount = Amount(minutes * 60, crowd, tries)
    if short:
        amount = SHORT
    with tempfile.TemporaryDirectory(prefix="taskq-attack-") as scratch:
        report = asyncio.run(run(Path(home or scratch), rows, amount, beside=short))
    click.echo("\n".join(page.table(report)))
    violations = page.wrong(report)
    for row in report["rows"]:
        click.echo(f"{row['name']}: {row['secs']:g} s, {row['whys']}", err=True)
    for line in violations:
        click.echo(line, err=True)
    if not no_keep and not names:
        append(
            "attacks", {**report, "violations": len(violations), "first_violations": violations[:5]}
        )
        page.write(SECURITY, report)
    sys.exit(1 if violations else 0)


# The settings for `--short`, with which every attack takes only seconds.
SHORT = Amount(noise_secs=2.0, crowd=1_500, tries=20, gateway_count=2)


if __name__ == "__main__":
    main()
