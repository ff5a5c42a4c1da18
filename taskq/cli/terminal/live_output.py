"""Displays the output and the progress of a running task.

A task's stream contains four kinds of items:

- `Piece`: text that the task or one of its workflow steps has written.
- `Progress`: how much of its work the task has done.
- `Again`: the task or a step has restarted, so its earlier output is obsolete.
- `Gap`: some output was lost.

On a terminal, a progress bar is drawn below the output. Otherwise a progress line is written to
standard error every few seconds. Printed text cannot be erased, so a restart is marked with a
notice.
"""

import sys
import time
from collections.abc import Iterable
from itertools import chain
from typing import TYPE_CHECKING

from taskq.cli.terminal.output import console, note
from taskq.cli.terminal.progress import LINE_INTERVAL_SECS
from taskq.client.output import Again, Gap, Item, Piece, Progress
from taskq.messages import sealed
from taskq.text.visible import visible, visible_line

if TYPE_CHECKING:
    from rich.console import RenderableType

_BAR_WIDTH = 40
# If several steps write concurrently, one step is shown while the output of the others is buffered.
# The buffer is written when the current step has been silent for this long.
PAUSE_SECS = 0.5
# Even if the current step keeps writing, the buffer is written once its oldest piece is this old.
_TURN_SECS = 3.0


def progress_text(progress: Progress) -> str:
    """Formats progress as "40 of 100 (40%)", or as "40" if the total is unknown."""
    total = progress.of
    if total is None:
        return _amount(progress.done)
    text = f"{_amount(progress.done)} of {_amount(total)}"
    if total:
        # Round down. The small offset corrects floating-point errors: 100 * 0.29 is just below 29.
        percent = int(100 * min(progress.done, total) / total + 1e-9)
        text += f" ({percent}%)"
    return text


def _amount(value: float) -> str:
    if isinstance(value, int):
        return f"{value:,}"
    return f"{value:,.2f}".rstrip("0").rstrip(".")


def live_output(*, stderr: bool) -> PlainOutput:
    """Returns a display for standard error or standard output. The caller must close it."""
    is_terminal = (sys.stderr if stderr else sys.stdout).isatty()
    if is_terminal and console(stderr=stderr).is_interactive:
        return _TerminalOutput(stderr=stderr)
    return PlainOutput(stderr=stderr)


class PlainOutput:
    """Writes a task's output to a pipe or a file, with notices on separate lines."""

    def __init__(self, *, stderr: bool) -> None:
        self._stderr = stderr
        # The latest progress that was received.
        self._progress: Progress | None = None
        self._shown_progress: Progress | None = None
        # The earliest time at which another progress line may be printed.
        self._next_progress_at = 0.0
        # The step whose output is being shown. None stands for the task itself.
        self._step: str | None = None
        # The pieces of other steps that have not been shown yet, by step.
        self._buffered: dict[str | None, list[Piece]] = {}
        self._buffered_since = 0.0
        # The time at which the last piece was written.
        self._wrote_at = 0.0
        # The steps that have shown output since they last started.
        self._steps_with_output: set[str | None] = set()
        # Whether the output so far ends with an unfinished line.
        self._is_mid_line = False
        # Whether the last piece ended with a carriage return.
        self._is_after_return = False
        # The last notice, or an empty string if output has followed it.
        self._last_notice = ""

    @property
    def is_behind(self) -> bool:
        """Whether buffered output or progress is waiting for the next call of `show`."""
        return bool(self._buffered) or self._has_progress_to_show()

    def _has_progress_to_show(self) -> bool:
        # Wait for the end of the line, because output and progress may go to the same file.
        return self._shown_progress != self._progress and not self._is_mid_line

    def show(self, items: Iterable[Item]) -> None:
        """Displays new items, and any buffered output that is due."""
        now = time.monotonic()
        for item in items:
            if isinstance(item, Progress):
                is_reset = item == Progress(done=0)  # The task's progress has been cleared.
                self._progress = None if is_reset else item
            elif not isinstance(item, Piece):  # `Again` or `Gap`.
                self._write_buffered()
                self._show_interruption(item)
            elif item.step == self._step or not self._steps_with_output:
                # The piece continues the current step's output, or is the first output.
                self._write_piece(item)
            else:
                if not self._buffered:
                    self._buffered_since = now
                self._buffered.setdefault(item.step, []).append(item)
        is_step_silent = now - self._wrote_at >= PAUSE_SECS
        is_buffer_overdue = now - self._buffered_since >= _TURN_SECS
        if is_step_silent or is_buffer_overdue:
            self._write_buffered()
        self._flush()

    def close(self) -> None:
        """Writes the buffered output, ends the last line, and shows the final progress."""
        self._write_buffered()
        self._end_line()
        self._next_progress_at = 0.0  # Print the final progress without the usual interval.
        self._flush()

    def _write_buffered(self) -> None:
        buffered = self._buffered
        self._buffered = {}
        for piece in chain.from_iterable(buffered.values()):
            self._write_piece(piece)

    def _show_interruption(self, item: Again | Gap) -> None:
        if isinstance(item, Gap):
            self._write_notice("Some output is missing here.")
        elif item.step in self._steps_with_output:
            self._steps_with_output.remove(item.step)
            subject = "The task" if item.step is None else f"The step {item.step}"
            self._write_notice(f"{subject} runs again. Its output above no longer counts.")
            self._step = None  # A step's next piece then gets a new heading.

    def _write_notice(self, text: str) -> None:
        """Writes a notice, unless it would directly repeat the previous notice."""
        if text != self._last_notice:
            self._last_notice = text
            self._heading(f"--- {text} ---")

    def _write_piece(self, piece: Piece) -> None:
        is_encrypted = sealed.is_shown(piece)
        if is_encrypted:
            # Encrypted text arrives as a placeholder in brackets. The slice removes the brackets.
            self._write_notice(f"The output is {piece[1:-1]}; --app shows it.")
            return
        if piece.step != self._step:
            self._step = piece.step
            self._heading(f"--- {piece.step or 'the task'} ---")
        self._steps_with_output.add(piece.step)
        self._wrote_at = time.monotonic()
        # Treat a carriage return as a line break, so that it cannot overwrite earlier output.
        # If a "\r\n" is split between two pieces, drop the "\n" to avoid a second line break.
        text = piece.removeprefix("\n") if self._is_after_return else piece
        self._is_after_return = piece.endswith("\r")
        self._last_notice = ""
        text = text.replace("\r\n", "\n").replace("\r", "\n")
        if text:
            self._is_mid_line = not text.endswith("\n")
            self._write(visible(text))

    def _heading(self, text: str) -> None:
        self._end_line()
        self._write_heading(visible_line(text))

    def _write_heading(self, text: str) -> None:
        self._write(text + "\n")

    def _end_line(self) -> None:
        if self._is_mid_line:
            self._is_mid_line = False
            self._write("\n")

    def _write(self, text: str) -> None:
        stream = sys.stderr if self._stderr else sys.stdout
        stream.write(text)

    def _flush(self) -> None:
        stream = sys.stderr if self._stderr else sys.stdout
        stream.flush()
        if self._progress is None:
            self._shown_progress = None
        elif self._has_progress_to_show() and time.monotonic() >= self._next_progress_at:
            self._shown_progress = self._progress
            self._next_progress_at = time.monotonic() + LINE_INTERVAL_SECS
            note(f"Progress: {progress_text(self._progress)}")


class _TerminalOutput(PlainOutput):
    """Writes to a terminal, and redraws the unfinished line and the progress bar on each change."""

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
        """Prints the finished lines, and returns the unfinished last line."""
        finished, newline, unfinished = "".join(self._unwritten).rpartition("\n")
        # Text that has scrolled off the screen cannot be redrawn. So break an unfinished line once
        # it fills a quarter of the screen, if possible after a space.
        length_max = self._console.width * max(self._console.height // 4, 1)
        is_too_long = len(unfinished.expandtabs()) > length_max
        if is_too_long:
            last_space = unfinished.rfind(" ", -self._console.width)
            end = last_space + 1 if last_space >= 0 else len(unfinished)
            finished += newline + unfinished[:end]
            unfinished = unfinished[end:]
        self._unwritten = [unfinished]
        if newline or is_too_long:
            self._console.out(finished)
        return unfinished

    def _flush(self) -> None:
        from rich.console import Group
        from rich.text import Text

        self._shown_progress = self._progress
        rest = self._print_lines()
        parts: list[RenderableType] = [Text(rest)] if rest else []
        if self._progress is not None:
            parts.append(self._bar(self._progress))
        self._live.update(Group(*parts), refresh=True)
        if parts:
            self._live.start(refresh=True)

    def _bar(self, progress: Progress) -> RenderableType:
        from rich.text import Text

        text = progress_text(progress)
        if not progress.of:
            return Text(f"Progress: {text}")
        # Leave two columns between the bar and the text, and one at the right edge.
        width = max(min(_BAR_WIDTH, self._console.width - len(text) - 3), 0)
        full = int(width * min(progress.done, progress.of) // progress.of)
        done_mark, todo_mark = ("#", "-") if self._console.options.ascii_only else ("━", "─")
        style = "green" if progress.done >= progress.of else "cyan"
        done_part = (done_mark * full, style)
        todo_part = (todo_mark * (width - full), "dim")
        return Text.assemble(done_part, todo_part, f"  {text}")
