"""What is kept in memory."""

from taskq.machine.view import View


class Schedules:
    """Loaded at a start."""

    def __init__(self, view: View) -> None:
        self.view = view
