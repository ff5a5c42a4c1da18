"""Describes the parts of the app that will not work in forked pool processes.

The worker only warns, because it cannot know whether the tasks use these parts.
"""

import asyncio
import contextlib
import gc
from typing import NamedTuple

from taskq.client.runtime.loop_thread import is_shared


class Hazards(NamedTuple):
    """The names of everything that the fork breaks."""

    threads: list[str]
    servers: list[str]  # the addresses to which the app is connected
    files: list[str]
    loops: list[str]

    def warning(self) -> str | None:
        """Returns a text that names the hazards and the remedy, or None if there are none."""
        findings = [
            ("Threads that are missing there, so their work hangs or is lost", self.threads),
            ("Connections that are closed there", self.servers),
            ("Files in which all processes share one position", self.files),
            ("Event loops that may hang there", self.loops),
        ]
        sentences = [f"{finding}: {', '.join(names)}." for finding, names in findings if names]
        if not sentences:
            return None
        return (
            "With --preload, parts of the imported app do not work in the forked processes that run"
            f" its tasks. {' '.join(sentences)} If tasks need these, move the code that creates"
            " them from the import to an @app.on_process_start hook, or start the worker without"
            " --preload."
        )


def idle_loops() -> list[str]:
    """Returns the names of the app's event loops that are open, but not running.

    All processes would share such a loop's selector, and take each other's events. A running loop
    belongs to the worker's caller, or to a thread that is reported anyway.
    """
    # Avoid `isinstance`, which would force lazy objects to load.
    loops = [
        value for value in gc.get_objects() if issubclass(type(value), asyncio.AbstractEventLoop)
    ]
    names = set()
    for loop in loops:
        with contextlib.suppress(NotImplementedError):  # a library's partial imitation of a loop
            if not (loop.is_closed() or loop.is_running() or is_shared(loop)):
                names.add(_name_of(loop))
    return sorted(names)


def _name_of(loop: asyncio.AbstractEventLoop) -> str:
    """Returns the module variable that holds a loop, or else the name of the loop's class."""
    for holder in gc.get_referrers(loop):
        if type(holder) is dict and "__name__" in holder:
            for variable, value in list(holder.items()):
                if value is loop:
                    return f"{holder['__name__']}.{variable}"
    return type(loop).__name__
