"""Shows the progress of a command on standard error.

A terminal gets progress bars or a status line that is updated in place. A file or a pipe gets a new
line every few seconds.
"""

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator

from taskq.cli.terminal.output import console, note
from taskq.cli.terminal.quantity import count_text, counted

# The interval between progress lines in a file or a pipe.
LINE_INTERVAL_SECS = 2.0

# On a terminal, the status line appears only after this delay.
_FIRST_LINE_SECS = 0.3
_REDRAW_SECS = 0.1

# A function that takes the label of a progress bar and its new count.
Step = Callable[[str, int], None]


@contextlib.contextmanager
def progress(labels: list[str], total: int) -> Iterator[Step]:
    """Shows a progress bar for each label, and yields a function that updates a bar's count."""
    if sys.stderr.isatty():
        with _bars(labels, total) as step:
            yield step
    else:
        yield _lines(labels, total)


@contextlib.contextmanager
def status_line() -> Iterator[Callable[[str], None]]:
    """Yields a function that shows a status message. Messages are throttled.

    Nothing is shown if the work finishes quickly. On a terminal, each message replaces the previous
    message, and the line is erased at the end.
    """
    on_terminal = sys.stderr.isatty()
    due = time.monotonic() + (_FIRST_LINE_SECS if on_terminal else LINE_INTERVAL_SECS)
    size = 0  # The length of the longest message so far.

    def show_status(text: str) -> None:
        nonlocal due, size
        now = time.monotonic()
        if now < due:
            return
        due = now + (_REDRAW_SECS if on_terminal else LINE_INTERVAL_SECS)
        if not on_terminal:
            note(text)
            return
        # "\r" cannot overwrite a line that has wrapped. So leave a margin, which must be wider than
        # the "^C" that the terminal prints on Ctrl-C.
        text = text[: console(stderr=True).width - 3]
        size = max(size, len(text))
        sys.stderr.write("\r" + text.ljust(size))
        sys.stderr.flush()

    try:
        yield show_status
    finally:
        if size:
            # Erase two extra columns, in case the terminal has echoed "^C".
            blanks = " " * (size + 2)
            sys.stderr.write(f"\r{blanks}\r")
            sys.stderr.flush()


class Work:
    """Tracks how many tasks a bulk action has processed. `done_word` is a word like "deleted"."""

    def __init__(
        self, done_word: str, total: int | None, show_status: Callable[[str], None]
    ) -> None:
        self.done = 0
        self.is_interrupted = False
        self._done_word = done_word
        self._total = total
        self._show_status = show_status

    def __str__(self) -> str:
        if self._total is None or self._total < self.done:
            return f"{counted(self.done, 'task')} {self._done_word}"
        return f"{count_text(self.done)} of {counted(self._total, 'task')} {self._done_word}"

    def update(self, done: int) -> None:
        """Records that `done` tasks have been processed. Call this between requests.

        Raises KeyboardInterrupt if the user has pressed Ctrl-C.
        """
        self.done = done
        if self.is_interrupted:
            raise _Stopped
        self._show_status(str(self))


class _Stopped(KeyboardInterrupt):
    """A Ctrl-C that is raised between two requests, when the count of processed tasks is exact."""


@contextlib.contextmanager
def working(done_word: str, total: int | None) -> Iterator[Work]:
    """Shows the progress of a bulk action, and reports how far the action got if it ends early.

    The first Ctrl-C lets the current request finish, so that the reported count is exact. A second
    Ctrl-C interrupts immediately.
    """

    def interrupt(*_: object) -> None:
        if work.is_interrupted:
            raise KeyboardInterrupt
        work.is_interrupted = True

    can_handle_sigint = (
        threading.current_thread() is threading.main_thread()
        and signal.getsignal(signal.SIGINT) is signal.default_int_handler
    )
    # Leaving `with status_stack` erases the status line, before any `except` clause prints.
    status_stack = contextlib.ExitStack()
    work = Work(done_word, total, status_stack.enter_context(status_line()))
    try:
        with status_stack:
            if can_handle_sigint:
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
        if can_handle_sigint:
            signal.signal(signal.SIGINT, signal.default_int_handler)


def _lines(labels: list[str], total: int) -> Step:
    """Returns an update function that prints lines of progress instead of drawing bars."""
    counts = dict.fromkeys(labels, 0)
    began = time.monotonic()
    printed_at = began

    def step(label: str, count: int) -> None:
        nonlocal printed_at
        counts[label] = count
        now = time.monotonic()
        done = all(label_count == total for label_count in counts.values())
        if now - printed_at < LINE_INTERVAL_SECS and not done:
            return
        printed_at = now
        parts = [f"{name} {count_text(counts[name])}/{count_text(total)}" for name in labels]
        # The line shows the rate of the last label only.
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
        """Shows the average number of items per second."""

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
