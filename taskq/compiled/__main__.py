"""`python -m taskq.compiled`: builds taskq's C extension, unless it is already up to date.

This is a quiet version of `taskq compile`, and takes no arguments. The exit code is 1 if the build
fails.
"""

import sys

from taskq.compiled.installation import compile_in_place, is_compiled
from taskq.compiled.tools import CannotCompile


def main(arguments: list[str]) -> None:
    """Builds the extension if it is missing or out of date."""
    if arguments:
        sys.exit(__doc__)
    try:
        if not is_compiled():
            compile_in_place()
    except CannotCompile as error:
        sys.exit(f"taskq was not compiled: {error}")


if __name__ == "__main__":
    main(sys.argv[1:])
