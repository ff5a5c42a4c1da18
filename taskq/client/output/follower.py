"""Follows the output of a task from page to page, without I/O. Clients and the gateway use it.

follower = Follower(task_id, after)
while not follower.is_over:
    items = follower.take(send(follower.request(wait_ms)))
"""

from __future__ import annotations

import re
from collections.abc import Callable

from taskq import sealed
from taskq.client.output.items import After, Again, Gap, Item, Piece, Progress
from taskq.messages.output import EntryKind, OutputPage, ReadOutput
from taskq.results import FINAL_STATES, U63, TaskState

# Makes the text of a piece or line from its bytes and its task's content type. None: it is lost.
Decode = Callable[[bytes, str], str | None]

_CURSOR = re.compile(r"(?:([0-9]{1,18})-)?([0-9]{1,18})")
_PIECE, _AGAIN, _GAP = EntryKind.PIECE.value, EntryKind.AGAIN.value, EntryKind.GAP.value


def plain_text(data: bytes, _content_type: str) -> str:
    """The `Decode` of a reader without an app."""
    return sealed.shown(data) or data.decode("utf-8", "replace")


def place_of(after: After) -> tuple[int, int]:
    """The origin and the number of a place in a stream. Raises TypeError or ValueError."""
    if isinstance(after, Piece | Again | Gap):
        after = after.cursor
    if after is None:
        return 0, 0
    if isinstance(after, bool) or not isinstance(after, int | str):
        text = f"must be a number, a cursor or an item of the stream, not {type(after).__name__}"
        raise TypeError(f"after: {text}")
    if isinstance(after, int) and 0 <= after <= U63:
        return 0, after
    found = _CURSOR.fullmatch(str(after))
    if found is None:
        raise ValueError(f"after: {after!r:.60} is not a valid cursor")
    return int(found[1] or 0), int(found[2])


class Follower:
    """See the module. With `progress` the items include each new `Progress`; one that is reset
    comes as `Progress(0)`. `state` is that of the task in the last answer."""

    def __init__(
        self, task_id: bytes, after: After = 0, progress: bool = False, decode: Decode = plain_text
    ) -> None:
        self.task_id = task_id
        self._origin, self._after = place_of(after)
        self._decode = decode
        self._progress_version = 0 if progress else None
        self._is_in_gap = False
        self.state: TaskState | None = None
        # Whether the last answer had all that the task had written.
        self.is_current = False

    @property
    def is_over(self) -> bool:
        """Whether the task has ended, and all its output was taken."""
        return self.is_current and self.state in FINAL_STATES

    @property
    def cursor(self) -> str:
        """The place after the last answer."""
        return f"{self._origin}-{self._after}"

    def request(self, wait_ms: int) -> ReadOutput:
        """The request for what follows."""
        return ReadOutput(self.task_id, self._after, self._origin, wait_ms, self._progress_version)

    def take(self, page: OutputPage) -> list[Item]:
        """The items of the answer to `request`. If `decode` raises, nothing is taken."""
        items: list[Item] = []
        is_in_gap = self._is_in_gap
        for number, kind, step, data in page.entries:
            cursor = f"{page.origin}-{number}"
            if kind == _PIECE and (text := self._decode(data, page.content_type)) is None:
                kind = _GAP
            if kind == _PIECE:
                piece = Piece(text)
                piece.step, piece.number, piece.cursor = step or None, number, cursor
                items.append(piece)
            elif kind == _AGAIN:
                items.append(Again(step or None, number=number, cursor=cursor))
            elif kind == _GAP and not is_in_gap:
                items.append(Gap(number=number, cursor=cursor))
            is_in_gap = kind == _GAP
        if not page.more and self._progress_version not in (None, page.progress_version):
            if page.progress is not None or self._progress_version:
                items.append(Progress(page.progress or 0, page.progress_of))
            self._progress_version = page.progress_version
        self._origin, self._after, self._is_in_gap = page.origin, page.after, is_in_gap
        self.state, self.is_current = TaskState(page.state), not page.more
        return items
