"""Implements `taskq top`, a live view of a cluster in the terminal.

This module runs the refresh loop. `sample.py` reads the data, and `frame.py` draws it.
"""

import sys
import time
from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from taskq.cli import exits
from taskq.cli.command import DURATION, Command, Failure, cluster_options, connected
from taskq.cli.members.status import document_of
from taskq.cli.queues.stats import stats_document
from taskq.cli.terminal.output import console, note, print_json
from taskq.cli.top.sample import Rates, Sample, take_sample
from taskq.client import Client
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import Group

# The height of a frame if the output is not a terminal.
PIPE_HEIGHT = 60
INTERVAL_SECS_MIN = 0.1


@click.command("top", cls=Command)
@click.option(
    "--interval", type=DURATION, default="2s", show_default=True, help="Time between updates."
)
@click.option("--once", is_flag=True, help="Print the screen once, after one interval, and exit.")
@cluster_options
def top_command(
    interval: float, once: bool, url: str | None, request_timeout: float, as_json: bool
) -> None:
    """Watch a cluster: members, rates, queues, workers.

    Rates are counts per second between two updates. If there is no leader, or no node can be
    reached, the command shows the problem and keeps trying. Ctrl-C stops it.

    With --once or --json, the command prints one screen or document after one interval, and exits.
    The exit code is then 1 if there is no leader.
    """
    interval = max(interval, INTERVAL_SECS_MIN)
    with connected(url, request_timeout) as client:
        if not (once or as_json):
            _watch(client, interval)
            return
        rates = Rates()
        samples = _samples(client, interval, rates)
        sample = next(samples)
        if sample.status is not None:
            sample = next(samples)  # Rates need two samples.
    if sample.status is None:
        raise Failure(sample.trouble, exits.UNREACHABLE)
    if as_json:
        print_json(_document(sample, rates))
    else:
        screen = console()
        height = screen.height if sys.stdout.isatty() else PIPE_HEIGHT
        screen.print(_render(sample, rates, interval, screen.width, height))
    raise click.exceptions.Exit(exits.OK if sample.status.leader else exits.FAILED)


def _samples(client: Client, interval_secs: float, rates: Rates) -> Iterator[Sample]:
    """Yields a sample every `interval_secs` forever, and adds each sample to `rates`."""
    while True:
        began = time.monotonic()
        sample = take_sample(client, began)
        rates.add(sample)
        yield sample
        time.sleep(max(0.0, began + interval_secs - time.monotonic()))


def _watch(client: Client, interval_secs: float) -> None:
    """Redraws the screen until Ctrl-C. Without a terminal, it prints one frame after another."""
    rates = Rates()
    screen = console()
    if not sys.stdout.isatty():
        for sample in _samples(client, interval_secs, rates):
            screen.print(_render(sample, rates, interval_secs, screen.width, PIPE_HEIGHT))
            note("")
        return
    from rich.live import Live

    with Live(console=screen, screen=True, auto_refresh=False) as live:
        last: Sample | None = None
        for sample in _samples(client, interval_secs, rates):
            # After a failed sample, the last counts stay visible below the error.
            shown = _with_counts_of(sample, last)
            if shown.stats is not None:
                last = shown
            width, height = screen.size
            live.update(_render(shown, rates, interval_secs, width, height), refresh=True)


def _with_counts_of(sample: Sample, last: Sample | None) -> Sample:
    """Returns `sample`. If its counts could not be read, they are filled in from `last`."""
    if sample.stats is not None or last is None:
        return sample
    status = sample.status or last.status
    return Sample(
        sample.at, status, last.stats, last.queues, last.workers, sample.trouble, last.reasons
    )


def _render(sample: Sample, rates: Rates, interval_secs: float, width: int, height: int) -> Group:
    from rich.console import Group

    from taskq.cli.top.frame import FrameContent, frame

    now = datetime.now().astimezone().strftime("%H:%M:%S %Z")
    content = FrameContent(sample, rates, now, duration_text(interval_secs))
    return Group(*frame(content, width, height))


def _document(sample: Sample, rates: Rates) -> dict[str, Any]:
    """Returns the JSON output: the cluster's status, its statistics and the rates."""
    assert sample.status is not None
    stats = None
    if sample.stats is not None:
        stats = stats_document(sample.stats, sample.queues, sample.workers)
    return {
        "cluster": document_of(sample.status),
        "stats": stats,
        "rates": {f"{name}_per_sec": round(rate, 3) for name, rate in rates.now.items()},
        "trouble": sample.trouble,
    }
