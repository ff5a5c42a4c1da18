"""Which failures of a new worker are blamed on what the old worker holds."""

import errno
import sys
from contextlib import closing
from unittest import mock

import pytest

from taskq.cli.local.workers.replacement import Replacement
from taskq.worker.supervision import Failed, Ready, failure_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="inotify")


def caused_by(cause):
    error = RuntimeError("any words")
    error.__context__ = cause
    return error


def replace(held, report):
    old = mock.Mock(report=lambda: held, start_secs=1.0, started_wall=0.0)
    new = mock.Mock(report=lambda: report)
    return closing(Replacement(old, lambda **_: new, timeout_secs=None))


@pytest.mark.parametrize(
    ("error", "is_conflict"),
    [
        (caused_by(BlockingIOError(errno.EAGAIN, "")), True),
        (TimeoutError("timed out"), False),
        (SystemExit("another instance runs"), False),
        (RuntimeError("SECRET_KEY is not set"), False),
        (caused_by(ConnectionRefusedError(errno.ECONNREFUSED, "")), False),
        (FileNotFoundError(errno.ENOENT, ""), False),
        (ImportError("Resource temporarily unavailable"), False),
    ],
)
def test_only_a_refusal_after_the_locked_file_was_opened_counts(error, is_conflict, tmp_path):
    lock = tmp_path / "lock"
    lock.touch()
    with replace(Ready(locked_files=(str(lock),)), failure_of(error)) as replacement:
        assert not replacement.is_blocked()
        lock.read_text()
        assert replacement.is_blocked() == is_conflict


@pytest.mark.parametrize(
    ("holds_port", "error", "is_conflict"),
    [
        (True, caused_by(OSError(errno.EADDRINUSE, "")), True),
        (False, caused_by(OSError(errno.EADDRINUSE, "")), False),
        (True, RuntimeError("Address already in use"), False),
    ],
)
def test_a_port_in_use_counts_only_if_the_old_worker_has_one(holds_port, error, is_conflict):
    with replace(Ready(holds_port), failure_of(error)) as replacement:
        assert not replacement.is_blocked()
        assert replacement.needs_rehearsal() == is_conflict
        replacement.rehearse()  # It ends in the same way.
        assert replacement.is_blocked() == is_conflict


@pytest.mark.parametrize(
    ("error_class", "message", "is_conflict"),
    [
        (Exception, 'Could not set lock on file "{folder}/my data/shop.db": conflict', True),
        (TimeoutError, "The file lock 'my data/shop.db' could not be acquired.", True),
        (RuntimeError, "lock link/shop.db: held by another process", True),
        (SystemExit, "Another process has locked link/shop.db.", True),
        (RuntimeError, "Cannot open link/shop.db.backup", False),
        (RuntimeError, "Cannot open shop.db", False),
        (ValueError, "Unknown mode for link/shop.db", False),
    ],
)
def test_a_lock_is_blamed_if_the_error_names_its_file(
    error_class, message, is_conflict, tmp_path, monkeypatch
):
    locked = tmp_path / "my data/shop.db"
    locked.parent.mkdir()
    locked.touch()
    (tmp_path / "link").symlink_to(locked.parent)
    (tmp_path / "shop.db").touch()  # Another file of the same name.
    monkeypatch.chdir(tmp_path)
    report = failure_of(caused_by(error_class(message.format(folder=tmp_path))))
    with replace(Ready(locked_files=(str(locked),)), report) as replacement:
        assert not replacement.is_blocked()
        locked.read_text()
        assert replacement.is_blocked() == is_conflict


@pytest.mark.parametrize(("refused_ports", "is_conflict"), [((9000,), True), ((9000, 80), False)])
def test_only_the_ports_of_the_old_worker_are_blamed(refused_ports, is_conflict):
    held = Ready(holds_port=True, ports=(9000,))
    report = Failed(is_port_in_use=True, refused_ports=refused_ports)
    with replace(held, report) as replacement:
        replacement.rehearse()
        assert replacement.is_blocked() == is_conflict
