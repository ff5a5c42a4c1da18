"""Checks that async workflows replay deterministically: `python -m chaos.replays`."""

import asyncio
import importlib
import json
import logging
import os
import pprint
import warnings
from pathlib import Path

import click

from chaos.replays.campaign import begin_all, finish_all, play_all
from chaos.replays.play import Play, Saved
from chaos.replays.programs import TIERS


@click.command()
@click.option("--tier", type=click.Choice(list(TIERS)), default="cleanups", show_default=True)
@click.option("--seeds", default="0:20", metavar="FIRST:END", show_default=True)
@click.option("--kills", default=3, show_default=True, help="Maximum crashes for each program.")
@click.option("--uvloop", is_flag=True, help="Run the workflows on uvloop.")
@click.option("--show", is_flag=True, help="Print the program and the traces of each failed play.")
@click.option("--save", type=Path, help="Only begin the plays, and write them to this file.")
@click.option("--resume", type=Path, help="Finish the plays in a file from --save.")
def main(
    tier: str,
    seeds: str,
    kills: int,
    uvloop: bool,
    show: bool,
    save: Path | None,
    resume: Path | None,
) -> None:
    """Compare the runs of generated async workflows. The exit code is 1 if a replay differs.

    A play is one execution of a workflow, with at most one fault. Timers are real, so a seed does
    not always give the same plays.
    """
    logging.disable(logging.CRITICAL)
    warnings.simplefilter("ignore")
    if uvloop:
        asyncio.new_event_loop = importlib.import_module("uvloop").new_event_loop
    seed_range = range(*map(int, seeds.split(":")))
    if save:
        saved = {seed: [play.to_json() for play in begin_all(seed, tier)] for seed in seed_range}
        save.write_text(json.dumps(saved))
        return
    saved_plays = json.loads(resume.read_text()) if resume else {}
    play_count = 0
    failed_count = 0
    for seed in seed_range:
        plays = play_all(seed, tier, kills)
        if resume:
            plays = finish_all(seed, tier, map(Saved.from_json, saved_plays[str(seed)]))
        for play, faults in plays:
            play_count += 1
            if faults:
                failed_count += 1
                click.echo(f"seed {seed}, {play.mode} {play.point}: {faults}"[:260])
                if show:
                    _show(play)
    click.echo(f"{tier}: {failed_count} of {play_count} plays differ")
    # A hung play leaves threads behind, which would block a normal exit.
    os._exit(1 if failed_count else 0)


def _show(play: Play) -> None:
    click.echo(pprint.pformat(play.program, width=140))
    for run, trace in play.evidence.traces.items():
        lines = (place if value is None else f"{place} {value}" for place, value in trace)
        click.echo(f"run {run}, {play.evidence.binding.get(run, 0)} binding: {', '.join(lines)}")


if __name__ == "__main__":
    main()
