"""Streams a task's output and progress, for `taskq status --watch` and `taskq submit --wait`."""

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
from taskq.errors import NotFound
from taskq.messages import sealed


class TaskWatch:
    """Follows one task until it ends, or for at most `timeout` seconds."""

    def __init__(
        self,
        client: Client,
        task_id: UUID,
        keys: AppKeys,
        request_timeout: float,
        timeout: float | None = None,
    ) -> None:
        self._client = client
        self._task_id = task_id
        self._keys = keys
        self._request_timeout = request_timeout
        self._deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        self._follower = Follower(task_id.bytes, progress=True, decode=self._decode)

    def show(self, *, stderr: bool) -> None:
        """Shows the task's output and progress, on standard error if `stderr` is set."""
        with closing(live_output(stderr=stderr)) as output:
            self._follow(output.show, lambda: output.is_behind)

    def show_during(self, wait: Callable[[], bytes | None]) -> bytes | None:
        """Shows the output on standard error while `wait` runs, and returns the result of `wait`.

        `wait` is a function that waits for the task's result. It starts at once in a thread,
        because the cluster may have deleted the task by the time all output has been shown.
        """
        result: Future[bytes | None] = Future()

        def store_result() -> None:
            try:
                result.set_result(wait())
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                result.set_exception(error)

        threading.Thread(target=store_result, daemon=True).start()
        with suppress(NotFound):
            self.show(stderr=True)
        return result.result()

    def print_events(self) -> None:
        """Prints a line of JSON for each item in the task's output stream."""
        self._follow(_print_events, lambda: False)

    def _decode(self, data: bytes, _content_type: str) -> str:
        return self._keys.text(data, sealed.OUTPUT, self._task_id)

    def _follow(self, show: Callable[[list[Item]], None], is_behind: Callable[[], bool]) -> None:
        """Long-polls the task's stream, and passes each page of items to `show`.

        `is_behind` returns whether the display has output that it has not shown yet. In that case
        the poll is kept short, so that `show` is called again soon.
        """
        follower = self._follower
        while True:
            remaining_secs = max(self._deadline - time.monotonic(), 0.0)
            full_poll_secs = min(remaining_secs, WAIT_SECONDS)
            poll_secs = min(full_poll_secs, PAUSE_SECS) if is_behind() else full_poll_secs
            request = follower.request(math.ceil(poll_secs * 1000))
            page = self._client.call(request, full_poll_secs + self._request_timeout)
            show(follower.take(page))
            if follower.is_over or time.monotonic() >= self._deadline:
                return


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
