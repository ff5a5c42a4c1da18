"""The configuration read from a real file: what can go wrong before the first key is seen."""

import subprocess
import sys
from pathlib import Path

import pytest

from cluster.config import ConfigError, load_config


def test_a_file_with_its_line_numbers(tmp_path: Path) -> None:
    path = tmp_path / "taskq.yaml"
    path.write_text("# mine\nbroker:\n  port: 7000\n  host: 127.0.0.1\n", "utf-8")
    config = load_config(path, {"TASKQ_BROKER__HOST": "::1"}, {})
    assert config.broker.port == 7000
    assert config.source("broker.port") == f"{path} line 3"
    assert config.broker.host == "::1"


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b"broker:\n  host: caf\xe9\n", "taskq.yaml.*save it as UTF-8"),
        (b"#" * (1024 * 1024 + 1), "larger than 1 MiB"),
        (b"broker:\n\tport: 1\n  host: a\n", "line 3: is not valid YAML.*not tabs"),
    ],
)
def test_files_that_cannot_be_read(tmp_path: Path, content: bytes, words: str) -> None:
    path = tmp_path / "taskq.yaml"
    path.write_bytes(content)
    with pytest.raises(ConfigError, match=words):
        load_config(path, {}, {})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_concatenated_files_with_marks_are_read_with_any_line_ending(
    tmp_path: Path, encoding: str, line_end: str
) -> None:
    text = "\ufeffraft:\n  node_id: first\n\ufeffbroker:\n  host: ::1\n  port: 7000\n"
    path = tmp_path / "taskq.yaml"
    path.write_bytes(text.replace("\n", line_end).encode(encoding))
    config = load_config(path, {}, {})
    assert config.raft.node_id == "first"
    assert config.broker.host == "::1"
    assert config.source("broker.port") == f"{path} line 5"


def test_a_folder_is_not_a_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="Is a directory"):
        load_config(tmp_path, {}, {})


@pytest.mark.slow
def test_import_does_nothing_visible() -> None:
    """Importing sets up no logging, prints nothing, and starts no thread."""
    script = (
        "import logging, threading, cluster.config, cluster.logging, structlog;"
        "assert not logging.getLogger().handlers;"
        "assert threading.active_count() == 1;"
        "assert not structlog.is_configured()"
    )
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, check=True)
    assert ended.stdout + ended.stderr == b""
