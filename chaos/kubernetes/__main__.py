"""Tests the deployment guides and operational exercises on Kubernetes: `make kubernetes`."""

import json
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial

import click

from chaos.kubernetes import images, lab
from chaos.kubernetes.exercises import record
from chaos.kubernetes.exercises.catalog import EXERCISES, UPGRADE, Exercise
from chaos.kubernetes.exercises.series import FORMS, run_series
from chaos.kubernetes.pages import PAGES

# The exit code if this machine cannot run Kubernetes, as for a skipped test of Automake.
UNAVAILABLE = 77
BEGAN = time.monotonic()


def say(text: str) -> None:
    """Reports progress."""
    print(f"{time.monotonic() - BEGAN:4.0f} s  {text}", file=sys.stderr, flush=True)


@click.command()
@click.option("--list", "listed", is_flag=True, help="List the pages and exercises, and exit.")
@click.option(
    "--page",
    "pages",
    multiple=True,
    type=click.Choice(list(PAGES)),
    help="Run the commands of this documentation page. Can be repeated.",
)
@click.option(
    "--exercise",
    "names",
    multiple=True,
    type=click.Choice([*EXERCISES, "all"]),
    help="Run this exercise. Can be repeated.",
)
@click.option("--form", type=click.Choice(list(FORMS)), help="Installation method. Default: all.")
@click.option(
    "--image",
    metavar="NAME:TAG",
    help="An image in Docker or on the machines. Default: build this tree.",
)
@click.option(
    "--machines",
    type=click.IntRange(1, 9),
    default=3,
    show_default=True,
    help="Number of machines to start, unless Kubernetes is already running.",
)
@click.option("--seed", type=int, help="Seed for the workload. Default: random.")
@click.option("--keep/--no-keep", default=True, help="Put the results into the table (default).")
@click.option("--json", "as_json", is_flag=True, help="Print each result as one line of JSON.")
def main(
    listed: bool,
    pages: tuple[str, ...],
    names: tuple[str, ...],
    form: str | None,
    image: str | None,
    machines: int,
    seed: int | None,
    keep: bool,
    as_json: bool,
) -> None:
    """Run the selected documentation pages and exercises, or by default all of them.

    Kubernetes is started and stopped, unless it is already running. The exit code is 1 if something
    failed, and 77 if this machine cannot run Kubernetes.
    """
    if listed:
        _print_choices()
        return
    if image is not None and ":" not in image:
        raise click.BadParameter("must have a tag, as in taskq:dev", param_hint="--image")
    if reason := lab.unavailable():
        print(f"SKIPPED. {reason}", file=sys.stderr)
        sys.exit(UNAVAILABLE)
    if not pages and not names:
        pages = tuple(PAGES)
        names = ("all",)
    exercises = _select_exercises(names, form)
    _check_machines(exercises, len(lab.machines()) if lab.is_up() else machines)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    seed = random.SystemRandom().randrange(2**32) if seed is None else seed
    failed = 0
    with ExitStack() as stack:
        try:
            image = _prepare(stack, image, machines)
        except lab.Failed as error:
            raise click.ClickException(str(error)) from error
        for name in pages:
            error_text = _play_page(name, image)
            if error_text:
                failed += 1
            _print_page_result(name, error_text, as_json=as_json)
        forms = [form] if form else list(FORMS)
        for form_name in forms:
            supported = [exercise for exercise in exercises if form_name in exercise.forms]
            for rows in series_of(supported, partial(run_series, form_name, image, seed, say)):
                failed += sum(not record.passed(row) for row in rows)
                for row in rows:
                    print(json.dumps(row, sort_keys=True) if as_json else record.told(row))
                sys.stdout.flush()
                if keep:
                    record.keep(rows)
    say(f"{failed} failed or could not be checked." if failed else "All passed.")
    sys.exit(1 if failed else 0)


def _print_choices() -> None:
    for name in PAGES:
        print(f"page {name}")
    for name, exercise in EXERCISES.items():
        print(f"exercise {name}: {exercise.told}")


def _select_exercises(names: Sequence[str], form: str | None) -> list[Exercise]:
    """Returns the named exercises that support the installation method `form`."""
    exercises = list(EXERCISES.values())
    if "all" not in names:
        exercises = [exercise for exercise in exercises if exercise.name in names]
    if form is not None:
        exercises = [exercise for exercise in exercises if form in exercise.forms]
    if names and not exercises:
        raise click.UsageError(f"These exercises do not have the form {form}.")
    return exercises


def _print_page_result(name: str, error_text: str, *, as_json: bool) -> None:
    if as_json:
        print(json.dumps({"page": name, "error": error_text or None}))
    elif error_text:
        print(f"page {name}: FAILED: {error_text}")
    else:
        print(f"page {name}: passed")


def _check_machines(exercises: Sequence[Exercise], count: int) -> None:
    for exercise in exercises:
        if exercise.machines > count:
            raise click.UsageError(
                f"{exercise.name} needs {exercise.machines} machines, not {count}."
            )


def _prepare(stack: ExitStack, image: str | None, machines: int) -> str:
    """Starts Kubernetes. Returns the name of this version's image."""
    stack.enter_context(images.engine())
    say("Building the image; the first time this takes several minutes ...")
    image = image or images.build()
    stack.enter_context(lab.running(machines))
    say("Copying the image to the machines ...")
    images.load(image)
    return image


def _play_page(name: str, image: str) -> str:
    """Runs the commands of a page. Returns the error text, or "" if they succeed."""
    say(f"Playing the page {name} ...")
    try:
        lab.recycle_volumes()
        PAGES[name](image)
    except lab.Failed as error:
        return str(error)
    return ""


def series_of(
    exercises: Sequence[Exercise], run: Callable[[list[Exercise]], list[record.Row]]
) -> Iterator[list[record.Row]]:
    """Runs the exercises in series, and yields the results of each series.

    A series shares one installation, and ends at its first failure. The upgrade runs separately,
    because it must start from an older release.
    """
    regular = [exercise for exercise in exercises if exercise is not UPGRADE]
    upgrades = [exercise for exercise in exercises if exercise is UPGRADE]
    for waiting in (regular, upgrades):
        while waiting:
            rows = run(waiting)
            del waiting[: len(rows)]
            yield rows


if __name__ == "__main__":
    main()
