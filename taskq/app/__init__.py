"""The high-level API, which turns functions into tasks, submits them and reads their results."""

from taskq.app.application import App
from taskq.app.handle import AsyncHandle, Handle
from taskq.app.task import Submission, Task

__all__ = ["App", "AsyncHandle", "Handle", "Submission", "Task"]
