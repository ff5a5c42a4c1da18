"""Checks a program with pyright, the type checker that many editors use."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.nodes import ROOT


def diagnostics(folder: Path, lines: Sequence[str]) -> list[tuple[str, dict[str, Any]]]:
    """Runs pyright on these lines. Returns each diagnostic, after the line that it is about."""
    (folder / "program.py").write_text("\n".join(lines))
    (folder / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(ROOT)]}))
    process = subprocess.run(
        [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable],
        cwd=folder,
        env={**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"},
        capture_output=True,
        text=True,
    )
    results = []
    for diagnostic in json.loads(process.stdout)["generalDiagnostics"]:
        line = lines[diagnostic["range"]["start"]["line"]]
        results.append((line.strip(), diagnostic))
    return results
