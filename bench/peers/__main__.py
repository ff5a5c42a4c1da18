"""`python -m bench.peers`: tables, and JSON in the last line."""

from __future__ import annotations

import json
import os
import signal

import click

from bench.peers import comparison, further, jetstream, rabbitmq
from bench.peers.picture import picture
from bench.peers.tables import tables
from bench.report.record import PAGE, circumstances, save

_COUNT = click.IntRange(1)


@click.command(context_settings={"show_default": True})
@click.option("--rounds", default=3, type=_COUNT, help="Turns of each system under each load.")
@click.option("--secs", default=3.0, type=click.FloatRange(0.5), help="Length of a turn.")
@click.option("--further", "is_further", is_flag=True, help="Instead, the loads for taskq alone.")
@click.option("--waiting", default=1_000_000, type=_COUNT, help="With --further: the backlog.")
@click.option("--idle", default=1_000, type=_COUNT, help="With --further: idle workers.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(rounds: int, secs: float, is_further: bool, waiting: int, idle: int, keep: bool) -> None:
    """Measure taskq, RabbitMQ and NATS JetStream in turns: three nodes each, on loopback."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended
    row = circumstances()
    if is_further:
        row |= {"part": "further", **further.measure(rounds, secs, waiting, idle)}
    elif os.path.exists(rabbitmq.PROGRAM) and os.path.exists(jetstream.PROGRAM):
        row |= {"part": "comparison", **comparison.measure(rounds, secs)}
    else:
        raise click.ClickException("Install the peers: apt-get install rabbitmq-server nats-server")
    if keep:
        save("peers", row)
        if not is_further:
            PAGE.with_name("peers.svg").write_text(picture(row))
    print(*tables(row), json.dumps(row), sep="\n")


if __name__ == "__main__":
    main()
