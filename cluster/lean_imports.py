"""Imports libraries without the optional parts that a node and its gateway never use."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def hidden(name: str) -> Iterator[None]:
    """Makes a package appear missing during the block, unless it is loaded already."""
    if name in sys.modules:
        yield
        return
    sys.modules[name] = None  # type: ignore[assignment]  # an import then raises ImportError
    try:
        yield
    finally:
        del sys.modules[name]


def import_structlog_without_rich() -> None:
    """Imports structlog, and prevents it from importing the library `rich`.

    structlog uses `rich` for a traceback format that a node never prints. Importing `rich` would
    cost 4 MiB of memory and a tenth of the start-up time.
    """
    with hidden("rich"):
        import structlog  # noqa: F401
