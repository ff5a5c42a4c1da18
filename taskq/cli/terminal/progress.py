"""Progress on standard error: bars on a terminal, otherwise a line every few seconds."""

from __future__ import annotations

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator

from taskq.cli.terminal.output import console, note
from taskq.cli.terminal.quantity import count_text, counted

# Seconds between two lines without a terminal.
LINE_INTERVAL_SECS = 2.0

# Work that ends sooner shows no line on a terminal.
_FIRST_LINE_SECS = 0.3
_REDRAW_SECS = 0.1

Step = Callable[[str, int], None]


@contextlib.contextmanager
def progress(labels: list[str], total: int) -> Iterator[Step]:
    """Shows progress with these labels. Yields `step(label, count)`, which sets one of them."""
    if sys.stderr.isatty():
        with _bars(labels, total) as step:
            yield step
    else:
        yield _lines(labels, total)


@contextlib.contextmanager
def status_line() -> Iterator[Callable[[str], None]]:
    """For work that may be short. Yields `tell(text)`. On a terminal, each text replaces the one
    before it, and the last one is erased."""
    on_terminal = sys.stderr.isatty()
    due = time.monotonic() + (_FIRST_LINE_SECS if on_terminal else LINE_INTERVAL_SECS)
    size = 0

    def tell(text: str) -> None:
        nonlocal due, size
        if (now := time.monotonic()) < due:
            return
        due = now + (_REDRAW_SECS if on_terminal else LINE_INTERVAL_SECS)
        if not on_terminal:
            note(text)
            return
        text = text[: console(stderr=True).width - 3]
        size = max(size, len(text))
        sys.stderr.write(f"\r{text:<{size}}")
        sys.stderr.flush()

    try:
        yield tell
    finally:
        if size:
            sys.stderr.write(f"\r{'':<{size + 2}}\r")  # with the ^C that the terminal may show
            sys.stderr.flush()


class Work:
    """Work on tasks, of which `done` are finished."""

    def __init__(self, done_word: str, total: int | None, tell: Callable[[str], None]) -> None:
        self.done = 0
        self.is_interrupted = False
        self._done_word, self._total, self._tell = done_word, total, tell

    def __str__(self) -> str:
        if self._total is None or self._total < self.done:
            return f"{counted(self.done, 'task')} {self._done_word}"
        return f"{count_text(self.done)} of {counted(self._total, 'task')} {self._done_word}"

    def reach(self, done: int) -> None:
        """Called between two requests. Raises KeyboardInterrupt after Ctrl-C."""
        self.done = done
        if self.is_interrupted:
            raise _Stopped
        self._tell(str(self))


class _Stopped(KeyboardInterrupt):
    """Ctrl-C between two requests: it is known what was done."""


@contextlib.contextmanager
def working(done_word: str, total: int | None) -> Iterator[Work]:
    """Shows the progress of work that changes tasks, and how far it got if it ends early. The first
    Ctrl-C waits for the request that is under way, so that this number is exact."""

    def interrupt(*_: object) -> None:
        if work.is_interrupted:
            raise KeyboardInterrupt
        work.is_interrupted = True

    is_ours = (
        threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    )
    line = contextlib.ExitStack()
    work = Work(done_word, total, line.enter_context(status_line()))
    try:
        with line:
            if is_ours:
                signal.signal(signal.SIGINT, interrupt)
            yield work
    except _Stopped:
        note(f"Interrupted: {work}.")
        raise
    except (KeyboardInterrupt, Exception) as error:
        if work.done or isinstance(error, KeyboardInterrupt):
            note(f"Stopped: at least {work}.")
        raise
    finally:
        if is_ours:
            signal.signal(signal.SIGINT, signal.default_int_handler)


def _lines(labels: list[str], total: int) -> Step:
    counts = dict.fromkeys(labels, 0)
    began = printed_at = time.monotonic()

    def step(label: str, count: int) -> None:
        nonlocal printed_at
        counts[label] = count
        now = time.monotonic()
        done = all(count == total for count in counts.values())
        if now - printed_at < LINE_INTERVAL_SECS and not done:
            return
        printed_at = now
        parts = [f"{name} {count_text(counts[name])}/{count_text(total)}" for name in labels]
        rate = counts[labels[-1]] / max(now - began, 1e-3)
        note(f"{', '.join(parts)}, {rate:,.0f}/s")

    return step


@contextlib.contextmanager
def _bars(labels: list[str], total: int) -> Iterator[Step]:
    from rich.progress import (
        BarColumn,
        MofNCompleteColumn,
        Progress,
        ProgressColumn,
        Task,
        TextColumn,
        TimeElapsedColumn,
    )
    from rich.text import Text

    class RateColumn(ProgressColumn):
        """Steps per second since the first."""

        def render(self, task: Task) -> Text:
            rate = task.completed / task.elapsed if task.elapsed else 0.0
            return Text(f"{rate:,.0f}/s", style="dim")

    columns = (
        TextColumn("{task.description:<10}"),
        BarColumn(),
        MofNCompleteColumn(),
        RateColumn(),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=console(stderr=True)) as bars:
        ids = {label: bars.add_task(label, total=total) for label in labels}
        yield lambda label, count: bars.update(ids[label], completed=count)
