"""Keeps Python from dropping a Ctrl-C.

A signal handler raises KeyboardInterrupt in whatever code is running. If that is a finalizer,
Python prints "Exception ignored" and goes on. Every import ends in such a finalizer, so a program
that is interrupted while it starts would sometimes keep running.
"""

import sys
from collections.abc import Callable


def keep_interrupts() -> Callable[[], None]:
    """From now on, a KeyboardInterrupt that a finalizer drops is raised again at the next call.
    Returns a function that undoes this."""
    previous = sys.unraisablehook

    def hook(dropped: "sys.UnraisableHookArgs") -> None:
        error = dropped.exc_value
        if not isinstance(error, KeyboardInterrupt):
            previous(dropped)
            return

        def raise_again(_frame: object, event: str, _argument: object) -> None:
            if event in ("call", "c_call"):
                raise error

        # This hook cannot raise it either. A profile function can, and is removed when it does.
        sys.setprofile(raise_again)

    def undo() -> None:
        if sys.unraisablehook is hook:
            sys.unraisablehook = previous

    sys.unraisablehook = hook
    return undo
