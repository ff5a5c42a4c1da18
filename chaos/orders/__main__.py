"""Runs order workflows with undos on three real nodes, under faults: `python -m chaos.orders`."""

import asyncio
import tempfile
from pathlib import Path

import click

from chaos.live.ending import finish
from chaos.orders.campaign import Run, run_orders
from chaos.stamp import stamp


@click.command()
@click.option("--orders", default=500, type=click.IntRange(1), help="How many orders to place.")
@click.option("--seed", default=1, help="Determines the customers' decisions and the outages.")
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/orders.jsonl.")
def main(orders: int, seed: int, keep: bool) -> None:
    """Check that each order is shipped and paid, or neither. Exits with 1 otherwise."""
    run = Run(orders, Path(tempfile.mkdtemp(prefix="taskq-orders-")), seed)
    asyncio.run(run_orders(run))
    row = {
        **stamp(),
        "seed": seed,
        "orders": orders,
        "counts": run.counts,
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }
    finish("orders", row, run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
