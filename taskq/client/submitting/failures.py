"""Defines the error that a pipeline and `submit_many` raise if any of their submits has failed."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Annotated, Any, NamedTuple
from uuid import UUID

from taskq.client.identifier import new_task_id, task_id_bytes
from taskq.errors import TaskqError
from taskq.messages.flow import Submit

# The message of `PipelineFailed` lists at most this many submits.
NAMED_COUNT_MAX = 3


class FailedSubmit(NamedTuple):
    """A submit of a pipeline or of `submit_many` that has failed, or whose outcome is unknown."""

    position: Annotated[int, "the submit's position in the block or the list, counted from 0"]
    id: Annotated[UUID, "the task's id; pass it as `task_id` when you submit the task again"]
    queue: Annotated[str, "the task's queue"]
    name: Annotated[str, "the task's name"]
    error: Annotated[TaskqError, "why the submit has failed"]


class PipelineFailed(TaskqError):
    """Raised when some submits of a pipeline or of `submit_many` have failed.

    The other submits are on disk, so submit only the failed ones again.

    - `failures`: a FailedSubmit for each failed submit, in order.
    - `count`: the total number of submits.
    - `handles`: the handles of the tasks that `submit_many` has stored, in order. It is empty for a
      pipeline, whose submits have returned their handles already.
    """

    def __init__(
        self, failures: list[FailedSubmit], count: int, handles: Sequence[Any] = ()
    ) -> None:
        lines = [f"{len(failures)} of {count} submits failed:"]
        for failure in failures[:NAMED_COUNT_MAX]:
            task = f"{failure.name or 'a task'} in the queue {failure.queue}"
            error = failure.error
            lines.append(f"  submit {failure.position} ({task}): {type(error).__name__}: {error}")
        if len(failures) > NAMED_COUNT_MAX:
            lines.append(f"  and {len(failures) - NAMED_COUNT_MAX} more; see `failures`")
        super().__init__("\n".join(lines))
        self.failures = failures
        self.count = count
        self.handles: list[Any] = list(handles)

    def __reduce__(self) -> tuple[type, tuple[list[FailedSubmit], int]]:
        # The handles are left out, because they belong to a client of this process.
        return type(self), (self.failures, self.count)


def failed_submit(position: int, command: Submit, error: TaskqError) -> FailedSubmit:
    """Returns the failure of a submit whose command is valid."""
    return FailedSubmit(position, UUID(bytes=command.id), command.queue, command.name, error)


def failed_spec(position: int, spec: object, error: TaskqError) -> FailedSubmit:
    """Returns the failure of an invalid spec or mapping, any of whose fields may be missing."""
    read: Callable[[str, Any], Any] = (
        spec.get if isinstance(spec, Mapping) else partial(getattr, spec)
    )
    try:
        task_id = task_id_bytes(read("task_id", None))
    except TypeError, ValueError:
        task_id = new_task_id()
    queue = str(read("queue", ""))
    name = str(read("name", ""))
    return FailedSubmit(position, UUID(bytes=task_id), queue, name, error)


@contextmanager
def converting_handles(convert: Callable[[Any], object]) -> Iterator[None]:
    """Applies `convert` to each handle of a `PipelineFailed` that leaves the `with` block."""
    try:
        yield
    except PipelineFailed as failure:
        failure.handles = [convert(handle) for handle in failure.handles]
        raise
