"""Runs fault injection campaigns against clusters under load. Used by `make chaos`.

A *nemesis* is a kind of fault, an *aim* is a nemesis with a target, and a *strike* is one
injection.
"""

import asyncio
import gc
import json
import logging
import math
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from chaos.live.campaign import Round, carry_out
from chaos.live.campaign_record import counts, kept, next_seed, row_of
from chaos.live.grounds import FORMS, ground_of, make_ready
from chaos.live.nemeses import ALL_NEMESES, Aim, aims, drawn, filled, on_disks
from chaos.live.nemesis import TARGETS
from chaos.live.report import REPORTS, Told, write
from chaos.live.strikes import Strike
from chaos.live.timeline import Timeline
from chaos.page import counts_for
from chaos.record import append, rows
from chaos.stamp import version

# The maximum length of a round. Its calls, about 150,000, stay in memory until they are checked.
ROUND_SECS = 200.0
# The part of a round that is reserved for starting the cluster, and for the final checks.
ENDING_SECS = 45.0
# No further round starts if less time than this remains.
LEFT_SECS_MIN = 60.0


@dataclass
class Campaign:
    """The settings and results of a campaign, which is a sequence of rounds."""

    form: str  # How the nodes run: as processes, in network namespaces or in containers.
    nodes: int
    seed: int  # The seed of the next round.
    deck: list[Aim]  # The faults to choose from, each with its target.
    plan: deque[Aim] | None  # The remaining faults. With None, each round draws random faults.
    minutes: float  # The time limit. With 0, the campaign runs until the plan is finished.
    keep: bool  # Whether to record the results in chaos/results/.
    console: Console
    told: list[Told] = field(default_factory=list)  # The results of the finished rounds.
    broken: bool = False  # Whether a round has failed its checks.
    stopped: bool = False  # Whether the user has pressed Ctrl-C.

    def rounds(self) -> Iterator[Round]:
        """Yields rounds until the plan is finished, the time is up, or the user interrupts."""
        if self.minutes:
            total_secs = self.minutes * 60
            round_secs = total_secs / math.ceil(total_secs / ROUND_SECS)
        else:
            total_secs = math.inf
            round_secs = ROUND_SECS
        deadline = time.monotonic() + total_secs
        while not self.stopped and (self.plan is None or self.plan):
            remaining_secs = deadline - time.monotonic()
            # The second bound ensures that even a very short campaign gets one round.
            if remaining_secs < min(LEFT_SECS_MIN, total_secs / 2):
                return
            home = Path(tempfile.mkdtemp(prefix=f"taskq-chaos-{self.seed}-"))
            secs = max(1.0, min(round_secs, remaining_secs) - ENDING_SECS)
            plan = drawn(self.deck, self.seed) if self.plan is None else _consume(self.plan)
            yield Round(
                seed=self.seed,
                plan=plan,
                home=home,
                ground=ground_of(self.form, self.seed),
                nodes=self.nodes,
                secs=secs,
                equipped=on_disks(self.deck),
            )
            self.seed += 1


def _consume(plan: deque[Aim]) -> Iterator[Aim]:
    while plan:
        yield plan.popleft()


@click.command()
@click.option(
    "--minutes",
    default=None,
    type=float,
    help="Time limit. Default: 3, or none with --times, --fill or --strikes.",
)
@click.option("--seed", default=None, type=int, help="First seed. Default: the next unused one.")
@click.option("--form", type=click.Choice(FORMS), default="processes", show_default=True)
@click.option("--nodes", type=click.Choice(["3", "5"]), default="3", show_default=True)
@click.option(
    "--nemesis",
    multiple=True,
    type=click.Choice(list(ALL_NEMESES)),
    help="Inject only these kinds of fault.",
)
@click.option("--target", multiple=True, type=click.Choice(TARGETS), help="Use only these targets.")
@click.option("--times", default=0, help="Inject each fault this many times, and then stop.")
@click.option(
    "--fill",
    default=0,
    help="Run until the recorded results have each kind of fault this many times.",
)
@click.option(
    "--strikes", default="", help="Inject these faults in order, as in 'kill@leader; pause@all'."
)
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/chaos.jsonl.")
@click.option("--reports", default=REPORTS, type=click.Path(path_type=Path), show_default=True)
@click.option("--json", "as_json", is_flag=True, help="Print a line of JSON for each round.")
@click.option("--list", "as_list", is_flag=True, help="List the faults that --form supports.")
def main(
    minutes: float | None,
    seed: int | None,
    form: str,
    nodes: str,
    nemesis: tuple[str, ...],
    target: tuple[str, ...],
    times: int,
    fill: int,
    strikes: str,
    keep: bool,
    reports: Path,
    as_json: bool,
    as_list: bool,
) -> None:
    """Inject faults into clusters under load, and check the outcome of every request.

    Each round starts a new cluster from a seed, and adds a line to the results. The next campaign
    continues with the next seed. Ctrl-C stops after the current fault, and still checks the round.

    The exit code is 1 if a promise was broken, or may have been. The data folders and the history
    of calls are then kept.
    """
    logging.getLogger("taskq.worker").setLevel(logging.ERROR)  # steps fail on purpose
    console = Console(stderr=True, soft_wrap=True)
    deck = aims(ground_of(form).abilities, nemesis, target)
    if as_list:
        print("\n".join(str(aim) for aim in deck))
        return
    if not deck:
        raise click.UsageError(f"none of that can be done with {form}; see --list")
    if strikes:
        deck = list(_parse_strikes(strikes))
    try:
        make_ready(form)
    except OSError as error:
        raise click.ClickException(str(error)) from error
    recorded = rows("chaos")
    first_seed = next_seed(recorded, form) if seed is None else seed
    current = [row for row in recorded if counts_for(row, version())]
    plan = _plan(deck, first_seed, times, fill, counts(current, form, int(nodes)))
    if strikes:
        plan = deque(deck)
    if minutes is None:
        minutes = 3.0 if plan is None else 0.0
    campaign = Campaign(form, int(nodes), first_seed, deck, plan, minutes, keep, console)
    _run(campaign, as_json=as_json)
    if campaign.told:
        console.print(f"The report: {write(campaign.told, reports)}")
    sys.exit(1 if campaign.broken else 0)


def _plan(
    deck: list[Aim], seed: int, times: int, fill: int, so_far: Mapping[Aim, int]
) -> deque[Aim] | None:
    """Returns the faults that `--fill` or `--times` asks for, or None if neither is set."""
    if fill:
        return deque(filled(deck, fill, so_far, seed))
    if times:
        return deque(islice(drawn(deck, seed), times * len(deck)))
    return None


def _parse_strikes(strikes: str) -> Iterator[Aim]:
    for text in strikes.split(";"):
        try:
            yield Aim.parse(text)
        except ValueError as error:
            raise click.UsageError(str(error)) from None


def _run(campaign: Campaign, *, as_json: bool) -> None:
    """Runs all rounds of a campaign, and shows a progress bar."""
    columns = (TextColumn("{task.description}"), BarColumn(), TimeElapsedColumn())
    total = campaign.minutes * 60 if campaign.plan is None else len(campaign.plan)
    with Progress(*columns, console=campaign.console) as progress:
        bar = progress.add_task("chaos", total=total)
        started = time.monotonic()
        for round_ in campaign.rounds():

            def on_strike(strike: Strike, round_: Round = round_) -> None:
                campaign.console.print(strike.told(round_.acks), markup=False, highlight=False)
                if campaign.plan is None:
                    completed = time.monotonic() - started
                else:
                    completed = total - len(campaign.plan)
                progress.update(bar, completed=completed, description=f"seed {round_.seed}")

            row = _run_round(campaign, round_, on_strike)
            if as_json:
                print(json.dumps(row, sort_keys=True), flush=True)


def _run_round(
    campaign: Campaign, round_: Round, on_strike: Callable[[Strike], None]
) -> dict[str, Any]:
    """Runs and reports one round. Returns its row of results."""
    gc.collect()
    gc.disable()  # a full collection of the history would stop the probe for 0.1 s
    try:
        asyncio.run(_until_interrupted(campaign, round_, on_strike))
    except OSError as error:
        if round_.struck:
            _keep_folders(campaign, round_)
            raise
        raise click.ClickException(f"no ground for {campaign.form}: {error}") from error
    except BaseException:
        _keep_folders(campaign, round_)
        raise
    finally:
        gc.enable()
    row = row_of(round_)
    if campaign.keep:
        append("chaos", kept(row))
    campaign.told.append(Told(row, Timeline.of(round_)))
    _report_round(campaign, round_, row)
    return row


async def _until_interrupted(
    campaign: Campaign, round_: Round, on_strike: Callable[[Strike], None]
) -> None:
    """Runs a round, and lets Ctrl-C end it after the current fault."""
    loop = asyncio.get_running_loop()

    def stop() -> None:
        campaign.stopped = True
        round_.stop()
        loop.remove_signal_handler(signal.SIGINT)  # A second Ctrl-C exits immediately.
        campaign.console.print("It ends after this strike. Ctrl-C once more: at once.")

    loop.add_signal_handler(signal.SIGINT, stop)
    await carry_out(round_, on_strike)


def _report_round(campaign: Campaign, round_: Round, row: dict[str, Any]) -> None:
    """Prints a round's summary. Deletes its data folders if it has passed."""
    calls = sum(sum(outcomes.values()) for outcomes in row["calls"].values())
    broken = sum(row["rules"].values())
    summary = f"seed {round_.seed}: {len(round_.strikes)} strikes"
    summary += f" ({row['strikes_with_volumes']} on nodes with volumes), {calls:,} calls,"
    summary += f" {row['rows']:,} rows in pages,"
    summary += f" {row['lost']} lost, {row['doubled']} doubled, {broken} broken promises"
    if row["undecided"]:
        summary += f", {row['undecided']} tasks undecided"
    campaign.console.print(summary, markup=False, highlight=False)
    for line in round_.verdict.violations[:20]:
        campaign.console.print(line, markup=False, highlight=False)
    if broken or row["undecided"]:  # A task that could not be checked also fails the round.
        campaign.broken = True
        _keep_folders(campaign, round_)
    else:
        shutil.rmtree(round_.home, ignore_errors=True)


def _keep_folders(campaign: Campaign, round_: Round) -> None:
    """Saves the history of a failed round, and prints the command that repeats the round."""
    round_.history.save(round_.home / "history.jsonl.gz")
    strikes = "; ".join(str(aim) for aim in round_.struck)
    command = ["python", "-m", "chaos.live", "--form", campaign.form, "--nodes", str(round_.nodes)]
    command += ["--seed", str(round_.seed), "--strikes", strikes]
    campaign.console.print(f"The folders and the history are kept in {round_.home}.")
    campaign.console.print(f"Once more: {shlex.join(command)}", markup=False, highlight=False)


if __name__ == "__main__":
    main()
