"""Log lines about the machine of a node: its build, too few open files, a new or lost data folder.

`cluster/node.py` calls each function at its time.
"""

from __future__ import annotations

import sys

import structlog

from cluster.config import Config
from cluster.process import allow_open_files
from cluster.server.requests.quota import files_needed, quota_of
from cluster.storage.directory import DataDirectory
from taskq.compiled import BUILD
from taskq.compiled.choice import COMMAND, PURE, wanted_build

log = structlog.get_logger(__name__)


def note_build() -> None:
    """Warns if the node runs pure Python, unless `TASKQ_BUILD` asks for that."""
    if BUILD.is_compiled:
        return
    if wanted_build() == PURE:
        log.info("this node runs pure Python", why=BUILD.reason)
    else:
        log.warning(
            f"this node runs pure Python, at about half the rate: run `{COMMAND}`, and restart it",
            why=BUILD.reason,
            environment=sys.prefix,
        )


def note_open_files(config: Config) -> None:
    """Raises the limit of open files, and warns if it is too low for `broker.max_connections`."""
    needed = files_needed(config.broker.max_connections)
    allowed = allow_open_files(needed)
    if allowed < needed:
        log.warning(
            f"the open file limit is too low for broker.max_connections: raise it to {needed}"
            " (LimitNOFILE in systemd, ulimit -n) or lower the setting",
            limit=allowed,
            max_connections=config.broker.max_connections,
            connections_taken=quota_of(config, allowed).connection_count_max,
        )


def note_new_folder(directory: DataDirectory) -> None:
    """Warns if the node begins without data: perhaps its disk is not mounted."""
    if directory.is_new:
        log.warning(
            "the data folder is empty: this node starts without any tasks",
            folder=str(directory.path),
            if_it_had_tasks="stop it, and check that its disk is mounted (persistence.data_dir)",
        )


def note_gone_folder(directory: DataDirectory) -> None:
    """The folder of a node without peers is gone. Leaves a mark beside it, so that the next start
    does not begin with an empty folder by itself."""
    mark = directory.put_gone_mark()
    log.critical(
        "the data folder is missing: restore it or mount its disk, and restart the node",
        folder=str(directory.path),
        to_begin_with_nothing="" if mark is None else f"delete {mark}",
    )
