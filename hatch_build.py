"""Puts the extension into a wheel if TASKQ_BUILD=compiled. Otherwise the wheel is pure Python."""

import os
import subprocess
import sys
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# The compiled build is tested with the mypyc of constraints.txt, and no other.
_PINNED = ("mypy==", "setuptools==")


class ExtensionHook(BuildHookInterface):  # type: ignore[type-arg]  # their number differs by version
    """Runs mypyc during the build, and marks the wheel as one for this platform."""

    @property
    def _is_wanted(self) -> bool:
        return os.environ.get("TASKQ_BUILD", "").strip().lower() == "compiled"

    def dependencies(self) -> list[str]:
        if not self._is_wanted:
            return []
        with open(os.path.join(self.root, "constraints.txt"), encoding="utf-8") as pins:
            tools = [line.strip() for line in pins if line.startswith(_PINNED)]
        return [*tools, *self.metadata.core.dependencies]

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable" or not self._is_wanted:
            return
        # Without the variable, which demands an extension that is there already.
        variables = os.environ | {"TASKQ_BUILD": ""}
        command = [sys.executable, "-m", "taskq.compiled"]
        subprocess.run(command, cwd=self.root, env=variables, check=True)
        build_data["force_include"]["taskq/compiled/extension"] = "taskq/compiled/extension"
        build_data["pure_python"], build_data["infer_tag"] = False, True
