"""The high-level API, which turns functions into tasks, submits them and reads their results."""

from typing import TYPE_CHECKING

from taskq.loading import attribute_finder

if TYPE_CHECKING:
    from taskq.app.application import App
    from taskq.app.handle import AsyncHandle, Handle
    from taskq.app.task import Submission, Task
else:
    __getattr__ = attribute_finder(
        __name__,
        App="taskq.app.application",
        AsyncHandle="taskq.app.handle",
        Handle="taskq.app.handle",
        Submission="taskq.app.task",
        Task="taskq.app.task",
    )

__all__ = ["App", "AsyncHandle", "Handle", "Submission", "Task"]
