"""Imports libraries without the optional parts that a node and its gateway never use."""

import sys


def import_structlog_without_rich() -> None:
    """Imports structlog, and prevents it from importing the library `rich`.

    structlog uses `rich` for a traceback format that a node never prints. Importing `rich` would
    cost 4 MiB of memory and a tenth of the start-up time.
    """
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]  # an import then raises ImportError
    try:
        import structlog  # noqa: F401
    finally:
        del sys.modules["rich"]
