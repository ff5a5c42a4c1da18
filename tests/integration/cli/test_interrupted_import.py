"""Ctrl-C ends a program also if it arrives in a finalizer, such as the one that ends an import."""

import signal
import subprocess
import sys

import pytest

from tests.integration.config.live_node import LOCAL, PATIENCE_SECS
from tests.nodes import clean_environment, options

# Sends the signal from a finalizer, when the module is imported.
SITE = """
import os, sys

class Garbage:
    def __del__(self):
        os.kill(os.getpid(), 2)
        os.getpid()

class Finder:
    def find_spec(self, name, *_):
        if name == {module!r}:
            Garbage()

sys.meta_path.insert(0, Finder())
"""
NODE = options(LOCAL | {"broker.port": 0})


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("module", "command", "code"),
    [
        ("signal", ["-m", "cluster", *NODE], 0),
        ("msgpack", ["-c", "import taskq, time; time.sleep(100)"], -signal.SIGINT),
        ("click", ["-m", "taskq.cli", "broker", *NODE], -signal.SIGINT),
        ("cluster.node", ["-m", "taskq.cli", "broker", *NODE], 130),
        ("shop", ["-m", "taskq.cli", "worker", "shop:app"], 130),
    ],
)
def test_ctrl_c_inside_an_import_ends_the_program(tmp_path, module, command, code):
    (tmp_path / "sitecustomize.py").write_text(SITE.format(module=module))
    (tmp_path / "shop.py").write_text("import time; time.sleep(100)")
    ended = subprocess.run(
        [sys.executable, *command],
        cwd=tmp_path,
        env=clean_environment({"PYTHONPATH": str(tmp_path)}),
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECS,
    )
    assert ended.returncode == code, ended.stderr


@pytest.mark.lengthy
def test_importing_the_library_leaves_no_hook_behind():
    check = "import sys, taskq; assert sys.unraisablehook is sys.__unraisablehook__"
    subprocess.run([sys.executable, "-c", check], check=True)
