"""Runs each basic load several times, and prints a table followed by one line of JSON."""

import asyncio
import json
import sys
import time
from collections.abc import Callable
from statistics import median, quantiles
from typing import Any

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table

from bench.harness.broker import Cluster
from bench.harness.loads import MEASURED, Measured, Outcome
from bench.report.alone import is_missed
from bench.report.record import circumstances, save
from taskq import AsyncClient

# The pause between two runs.
SETTLE_SECS = 0.5
WARM_UP_SECS = 1.0


@click.command()
@click.option("--runs", default=5, show_default=True, help="Runs of each load.")
@click.option("--secs", default=4.0, show_default=True, help="Length of a run.")
@click.option("--only", default="", help="Only loads whose name contains this.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(runs: int, secs: float, only: str, keep: bool) -> None:
    """Measure throughput and latency, with fsync, and with client and nodes on this machine."""
    chosen = [measured for measured in MEASURED if only in measured.name]
    console = Console(stderr=True)
    columns = (TextColumn("{task.description}"), BarColumn(), TimeRemainingColumn())
    rows = []
    with Progress(*columns, console=console, disable=not console.is_terminal) as progress:
        bar = progress.add_task("measuring", total=runs * len(chosen))
        for measured in chosen:
            rows.append(_measure(measured, runs, secs, lambda: progress.advance(bar)))
    width = None if console.is_terminal else 140
    Console(width=width).print(_table(rows))
    missed = [row["load"] for row in rows if is_missed(row)]
    if missed:
        console.print(f"Below the goal: {', '.join(missed)}.")
    if keep:
        save("results", *rows)
    print(json.dumps(rows))
    sys.exit(1 if missed else 0)


def _measure(
    measured: Measured, runs: int, secs: float, on_run_done: Callable[[], None]
) -> dict[str, Any]:
    """Runs one load several times on a new cluster, and returns its row of results."""
    rates = []
    broker_us = []  # CPU microseconds per operation, for each run.
    client_us = []
    latencies = []
    with Cluster(measured.nodes, measured.settings) as cluster:
        _run(measured, cluster, "bench-0", WARM_UP_SECS)
        for number in range(1, runs + 1):
            broker_cpu_before = cluster.cpu_secs()
            client_cpu_before = time.process_time()
            outcome = _run(measured, cluster, f"bench-{number}", secs)
            rates.append(outcome.count / outcome.secs)
            broker_us.append((cluster.cpu_secs() - broker_cpu_before) / outcome.count * 1e6)
            client_us.append((time.process_time() - client_cpu_before) / outcome.count * 1e6)
            latencies += outcome.latencies_ms
            on_run_done()
            time.sleep(SETTLE_SECS)
    return {
        **circumstances(),
        "load": measured.name,
        "unit": measured.unit,
        "goal": measured.goal,
        "rate": median(rates),
        "rate_min": min(rates),
        "rate_max": max(rates),
        "p50_ms": median(latencies) if latencies else None,
        "p99_ms": quantiles(latencies, n=100)[98] if latencies else None,
        "broker_us": median(broker_us),
        "client_us": median(client_us),
        "goal_ms": measured.goal_ms,
        "settings": measured.settings,
    }


def _run(measured: Measured, cluster: Cluster, queue: str, secs: float) -> Outcome:
    """Runs a load once. If `measured.at` is set, the load connects directly to that node."""

    async def run() -> Outcome:
        load: Any = measured.load
        if measured.at:
            leader = cluster.brokers[cluster.leader]
            node = leader if measured.at == "leader" else cluster.followers[0]
            direct: Outcome = await load(node.address, queue, secs)
            return direct
        async with AsyncClient(cluster.url, timeout=60) as client:
            await client.ping()
            outcome: Outcome = await load(client, queue, secs)
            return outcome

    try:
        import uvloop
    except ImportError:
        return asyncio.run(run())
    return uvloop.run(run())


def _table(rows: list[dict[str, Any]]) -> Table:
    table = Table(title="fsync before every acknowledgement")
    for name in ("load", "rate", "goal", "p50 ms", "p99 ms", "broker CPU", "client CPU"):
        table.add_column(name, justify="left" if name == "load" else "right", no_wrap=True)
    table.add_column("changed settings", overflow="fold")
    for row in rows:
        if row["goal_ms"]:
            goal = f"{row['goal_ms']:g} ms"
        elif row["goal"]:
            goal = f"{row['goal']:,}"
        else:
            goal = ""
        p50 = "" if row["p50_ms"] is None else f"{row['p50_ms']:.2f}"
        p99 = "" if row["p99_ms"] is None else f"{row['p99_ms']:.2f}"
        changed = ", ".join(f"{key.partition('.')[2]}={v}" for key, v in row["settings"].items())
        cpu = (f"{row['broker_us']:.0f} us", f"{row['client_us']:.0f} us")
        rate = f"{row['rate']:,.0f} {row['unit']}"
        table.add_row(row["load"], rate, goal, p50, p99, *cpu, changed or "none")
    return table


if __name__ == "__main__":
    main()
