"""The output and the progress of a task while it runs.

On a terminal, a bar stands below the output. Elsewhere the output is plain text, and the progress
is a line on standard error every few seconds. Text that was printed cannot be taken back, so a line
says where a run began anew.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable
from itertools import chain
from typing import Any

from taskq.cli.terminal.output import console, note
from taskq.cli.terminal.progress import LINE_INTERVAL_SECS
from taskq.client.output import Again, Gap, Item, Piece, Progress
from taskq.messages import sealed
from taskq.text.visible import visible, visible_line

_BAR_WIDTH = 40
# Steps that write at the same time take turns. A turn ends after such a pause, or after so long.
PAUSE_SECS, _TURN_SECS = 0.5, 3.0


def progress_text(progress: Progress) -> str:
    """ "40 of 100 (40%)", or "40" if the task has not said of how many."""
    done, of = progress.done, progress.of
    if of is None:
        return _amount(done)
    # It is rounded down, but 100 * 0.29 is just below 29.
    share = f" ({int(100 * min(done, of) / of + 1e-9)}%)" if of else ""
    return f"{_amount(done)} of {_amount(of)}{share}"


def _amount(value: float) -> str:
    return f"{value:,}" if isinstance(value, int) else f"{value:,.2f}".rstrip("0").rstrip(".")


def live_output(*, stderr: bool) -> PlainOutput:
    """What fits standard error, or standard output. The caller closes it."""
    is_terminal = (sys.stderr if stderr else sys.stdout).isatty()
    if is_terminal and console(stderr=stderr).is_interactive:
        return _TerminalOutput(stderr=stderr)
    return PlainOutput(stderr=stderr)


class PlainOutput:
    """Writes to a pipe or file. Notices stand between the pieces, on lines of their own."""

    def __init__(self, *, stderr: bool) -> None:
        self._stderr = stderr
        self._progress: Progress | None = None
        self._told: Progress | None = None
        self._due = 0.0
        self._step: str | None = None
        self._held: dict[str | None, list[Piece]] = {}  # of other steps, until the turn ends
        self._wrote_at = self._held_at = 0.0
        self._writers: set[str | None] = set()  # whose pieces are shown and count
        self._is_in_line = self._is_after_return = False
        self._notice = ""  # the last one, unless text has followed it

    @property
    def is_behind(self) -> bool:
        """Whether a later call of `show` has something to say even without new items."""
        return bool(self._held) or self._has_untold_progress()

    def _has_untold_progress(self) -> bool:
        # It waits for the end of a line, because both streams may lead to one place.
        return self._told != self._progress and not self._is_in_line

    def show(self, items: Iterable[Item]) -> None:
        """Shows what has arrived."""
        now = time.monotonic()
        for item in items:
            if isinstance(item, Progress):
                self._progress = None if item == Progress(0) else item
            elif not isinstance(item, Piece):
                self._release()
                self._break(item)
            elif item.step == self._step or not self._writers:
                self._piece(item)
            else:
                self._held_at = self._held_at if self._held else now
                self._held.setdefault(item.step, []).append(item)
        if now - self._wrote_at >= PAUSE_SECS or now - self._held_at >= _TURN_SECS:
            self._release()
        self._flush()

    def close(self) -> None:
        """Shows what is held back, ends the last line, and shows the last progress."""
        self._release()
        self._end_line()
        self._due = 0.0
        self._flush()

    def _release(self) -> None:
        held, self._held = self._held, {}
        for piece in chain.from_iterable(held.values()):
            self._piece(piece)

    def _break(self, item: Again | Gap) -> None:
        if isinstance(item, Gap):
            self._tell("Some output is missing here.")
        elif item.step in self._writers:
            self._writers.remove(item.step)
            who = "The task" if item.step is None else f"The step {item.step}"
            self._tell(f"{who} runs again. Its output above no longer counts.")
            self._step = None

    def _tell(self, text: str) -> None:
        """Says something that is no output. A notice that repeats the last one is left out."""
        if text != self._notice:
            self._notice = text
            self._heading(f"--- {text} ---")

    def _piece(self, piece: Piece) -> None:
        if sealed.is_shown(piece):
            self._tell(f"The output is {piece[1:-1]}; --app shows it.")
            return
        if piece.step != self._step:
            self._step = piece.step
            self._heading(f"--- {piece.step or 'the task'} ---")
        self._writers.add(piece.step)
        self._wrote_at = time.monotonic()
        # A carriage return could overwrite what is shown, so it ends the line.
        text = piece.removeprefix("\n") if self._is_after_return else piece
        self._is_after_return, self._notice = piece.endswith("\r"), ""
        if text := text.replace("\r\n", "\n").replace("\r", "\n"):
            self._is_in_line = not text.endswith("\n")
            self._write(visible(text))

    def _heading(self, text: str) -> None:
        self._end_line()
        self._write_heading(visible_line(text))

    def _write_heading(self, text: str) -> None:
        self._write(text + "\n")

    def _end_line(self) -> None:
        if self._is_in_line:
            self._is_in_line = False
            self._write("\n")

    def _write(self, text: str) -> None:
        (sys.stderr if self._stderr else sys.stdout).write(text)

    def _flush(self) -> None:
        (sys.stderr if self._stderr else sys.stdout).flush()
        if self._progress is None:
            self._told = None
        elif self._has_untold_progress() and time.monotonic() >= self._due:
            self._told, self._due = self._progress, time.monotonic() + LINE_INTERVAL_SECS
            note(f"Progress: {progress_text(self._progress)}")


class _TerminalOutput(PlainOutput):
    """The unfinished line and the bar below it are drawn anew with each change."""

    def __init__(self, *, stderr: bool) -> None:
        from rich.live import Live

        super().__init__(stderr=stderr)
        self._console = console(stderr=stderr)
        self._live = Live(
            console=self._console,
            auto_refresh=False,
            transient=True,
            redirect_stdout=False,
            redirect_stderr=False,
        )
        self._unwritten: list[str] = []

    def close(self) -> None:
        try:
            super().close()
        finally:
            self._live.stop()
        if self._progress is not None:
            self._console.print(self._bar(self._progress))

    def _write(self, text: str) -> None:
        self._unwritten.append(text)

    def _write_heading(self, text: str) -> None:
        self._print_lines()
        self._console.out(text, style="dim")

    def _print_lines(self) -> str:
        """Prints the finished lines, and returns the rest."""
        lines, found, rest = "".join(self._unwritten).rpartition("\n")
        # What has left the screen cannot be drawn anew.
        room = self._console.width * max(self._console.height // 4, 1)
        if len(rest.expandtabs()) > room:
            end = rest.rfind(" ", -self._console.width) + 1 or len(rest)
            lines, found, rest = lines + found + rest[:end], "\n", rest[end:]
        self._unwritten = [rest]
        if found:
            self._console.out(lines)
        return rest

    def _flush(self) -> None:
        from rich.console import Group
        from rich.text import Text

        self._told = self._progress
        rest = self._print_lines()
        parts: list[Any] = [Text(rest)] if rest else []
        if self._progress is not None:
            parts.append(self._bar(self._progress))
        self._live.update(Group(*parts), refresh=True)
        if parts:
            self._live.start(refresh=True)

    def _bar(self, progress: Progress) -> Any:
        from rich.text import Text

        text = progress_text(progress)
        if not progress.of:
            return Text(f"Progress: {text}")
        width = max(min(_BAR_WIDTH, self._console.width - len(text) - 3), 0)
        full = int(width * min(progress.done, progress.of) // progress.of)
        marks = "#-" if self._console.options.ascii_only else "━─"
        style = "green" if progress.done >= progress.of else "cyan"
        bar = (marks[0] * full, style), (marks[1] * (width - full), "dim")
        return Text.assemble(*bar, f"  {text}")
