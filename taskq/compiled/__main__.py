"""`python -m taskq.compiled`: compiles this installation, unless that is done.

It takes no arguments. The exit code is 1 if the extension cannot be made.
"""

from __future__ import annotations

import sys
from pathlib import Path

from taskq.compiled import BUILD
from taskq.compiled.choice import FOLDER, fresh_modules
from taskq.compiled.compiler import compile_into
from taskq.compiled.modules import MODULES


def main(arguments: list[str]) -> None:
    """See the module."""
    if arguments:
        sys.exit(__doc__)
    if BUILD.is_compiled and fresh_modules() == set(MODULES):
        return
    try:
        compile_into(Path(FOLDER))
    except ImportError as error:
        sys.exit(f"taskq was not compiled: {error}. Install mypy and setuptools.")
    except OSError as error:
        sys.exit(f"taskq was not compiled: {error}")


if __name__ == "__main__":
    main(sys.argv[1:])
