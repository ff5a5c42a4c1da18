"""Describes the parts of the app that would not work in forked pool processes.

The worker cannot know whether tasks use these parts, so any of them rules out forking.
"""

import asyncio
import contextlib
import gc
import random
import sys
import tempfile
from typing import NamedTuple

from taskq.client.runtime.loop_thread import is_shared


class Hazards(NamedTuple):
    """The names of everything that the fork breaks."""

    threads: list[str]
    servers: list[str]  # the addresses to which the app is connected
    files: list[str]
    loops: list[str]
    generators: list[str]

    def explanation(self) -> str:
        """Returns a text that names the hazards and the remedy."""
        findings = [
            ("Threads that would be missing", self.threads),
            ("Connections that would be closed", self.servers),
            ("Files in which all processes would share one position", self.files),
            ("Event loops that might hang", self.loops),
            ("Random generators that would repeat their numbers", self.generators),
        ]
        sentences = [f"{finding}: {', '.join(names)}." for finding, names in findings if names]
        return (
            "--preload is not used, because parts of the app would not work in forked processes."
            f" {' '.join(sentences)} To use it, create them in an @app.on_process_start hook."
        )


class UnsafeToFork(Exception):
    """Raised if the app has hazards. The message explains them."""


def random_generators() -> list[str]:
    """Returns the names of the random generators that a fork would copy without a new seed."""
    numpy_random = sys.modules.get("numpy.random")
    kinds: tuple[type, ...] = (random.Random,)
    # The global generators get a new seed, and `tempfile` replaces its own after a fork.
    renewed = [random._inst, getattr(vars(tempfile)["_name_sequence"], "_rng", None)]
    if numpy_random is not None:
        kinds += (numpy_random.Generator, numpy_random.RandomState)
        renewed.append(numpy_random.mtrand._rand)
    return sorted(
        {
            _name_of(value)
            for value in gc.get_objects()
            if issubclass(type(value), kinds)
            and not issubclass(type(value), random.SystemRandom)
            and not any(value is other for other in renewed)
        }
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


def _name_of(wanted: object) -> str:
    """Returns the module variable that holds an object, or else the name of the object's class."""
    for holder in gc.get_referrers(wanted):
        if type(holder) is dict and "__name__" in holder:
            for variable, value in list(holder.items()):
                if value is wanted:
                    return f"{holder['__name__']}.{variable}"
    return type(wanted).__name__
