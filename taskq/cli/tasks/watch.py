"""Follows a task to its end, for `taskq status --watch` and `taskq submit --wait`."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import closing, suppress
from uuid import UUID

from taskq.cli.tasks.app_keys import AppKeys
from taskq.cli.terminal.live_output import PAUSE_SECS, live_output
from taskq.cli.terminal.output import print_json_line
from taskq.client import Client
from taskq.client.output import WAIT_SECONDS, Again, Follower, Item, Piece, Progress, step_fields
from taskq.errors import ErrorCode, InvalidRequest, NotFound
from taskq.messages import sealed


class TaskWatch:
    """One task that is followed. `show` and `print_events` return False if the task has not ended
    within `timeout` seconds, or if a node is too old to know output."""

    def __init__(
        self,
        client: Client,
        task_id: UUID,
        keys: AppKeys,
        request_timeout: float,
        timeout: float | None = None,
    ) -> None:
        self._client, self._task_id, self._keys = client, task_id, keys
        self._request_timeout = request_timeout
        self._deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        self._follower = Follower(task_id.bytes, progress=True, decode=self._text)

    def show(self, *, stderr: bool) -> bool:
        """Shows its output and progress to people."""
        with closing(live_output(stderr=stderr)) as output:
            return self._follow(output.show, lambda: output.is_behind)

    def show_during(self, wait: Callable[[], bytes | None]) -> bytes | None:
        """Shows them on standard error, and returns what `wait` does. That runs meanwhile, because
        retention may delete a task as soon as it has ended."""
        result: Future[bytes | None] = Future()

        def keep() -> None:
            try:
                result.set_result(wait())
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                result.set_exception(error)

        threading.Thread(target=keep, daemon=True).start()
        with suppress(NotFound):
            self.show(stderr=True)
        return result.result()

    def print_events(self) -> bool:
        """Prints a JSON document on one line for each item of its stream."""
        return self._follow(_print_events, lambda: False)

    def _text(self, data: bytes, _content_type: str) -> str:
        return self._keys.text(data, sealed.OUTPUT, self._task_id)

    def _follow(self, show: Callable[[list[Item]], None], is_behind: Callable[[], bool]) -> bool:
        follower = self._follower
        while True:
            longest = min(max(self._deadline - time.monotonic(), 0.0), WAIT_SECONDS)
            wait = min(longest, PAUSE_SECS) if is_behind() else longest
            request = follower.request(math.ceil(wait * 1000))
            try:
                page = self._client.call(request, longest + self._request_timeout)
            except InvalidRequest as error:
                if error.code != ErrorCode.UNKNOWN_MESSAGE:
                    raise
                return False
            show(follower.take(page))
            if follower.is_over or time.monotonic() >= self._deadline:
                return follower.is_over


def _print_events(items: Iterable[Item]) -> None:
    for item in items:
        if isinstance(item, Piece):
            print_json_line({"event": "piece", "text": str(item), **step_fields(item)})
        elif isinstance(item, Progress):
            print_json_line({"event": "progress", "done": item.done, "of": item.of})
        elif isinstance(item, Again):
            print_json_line({"event": "again", **step_fields(item)})
        else:
            print_json_line({"event": "gap"})
