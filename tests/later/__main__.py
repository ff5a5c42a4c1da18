"""Runs pytest with a future date: `python -m tests.later DAYS [arguments of pytest]`.

This checks that no test depends on the date. A preloaded library moves the date of all processes
forward by DAYS, and time then passes normally. It needs Linux and a C compiler.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

SOURCE = Path(__file__).parent / "clock.c"
FLAGS = ("-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror")


def main() -> int:
    """Compiles the clock library, runs pytest with it, and returns pytest's exit code."""
    days, *arguments = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder:
        library = Path(folder) / "clock.so"
        subprocess.run(["cc", *FLAGS, "-o", str(library), str(SOURCE)], check=True)
        preloaded = " ".join(filter(None, (str(library), os.environ.get("LD_PRELOAD"))))
        ahead = {"TEST_DAYS_AHEAD": str(int(days)), "LD_PRELOAD": preloaded}
        subprocess.run(["date", "+== as if today were %F"], env=os.environ | ahead, check=True)
        pytest = [sys.executable, "-m", "pytest", *arguments]
        return subprocess.run(pytest, env=os.environ | ahead, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
