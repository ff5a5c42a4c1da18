"""The arrows between packages, read from the imports of the sources.

    taskq core (commands ... machine, protocol)  <-  taskq shells  <-  cluster  <-  cluster/node.py

The core decides and touches nothing outside; every third-party system has one door; only node.py
builds objects of other packages. Each rule is also shown to catch a bad snippet.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]

# Every module that lies directly in taskq/, but for the facade, its command and its warnings.
SHELL_FILES = {"taskq/__init__.py", "taskq/__main__.py", "taskq/warning.py"}
CORE_FOLDERS = tuple(
    f"taskq/{name}/" for name in ("cron", "machine", "messages", "primitives", "protocol", "text")
)
# What would let the outside in: clocks, chance, the system, other loops.
IMPURE = {
    *("asyncio", "threading", "time", "random", "uuid", "os", "socket", "logging"),
    *("concurrent", "multiprocessing", "pathlib", "secrets", "select", "selectors", "signal"),
    *("ssl", "subprocess", "tempfile", "plyvel", "pysyncobj"),
}
# Third-party systems and the only places that may know them.
DOORS = {
    "botocore": "taskq/backup/s3/service.py",
    "plyvel": "cluster/storage/",
    "pysyncobj": "cluster/replication/",
    "grpc": "cluster/gateway/grpc/",
    "opentelemetry": "taskq/telemetry/",
}
# The modules of taskq/telemetry that anybody may import. They load the others, which import
# `opentelemetry` at once, only if a program uses it.
TELEMETRY = "taskq/telemetry/"
OPEN_TELEMETRY = ("taskq.telemetry.points", "taskq.telemetry.trace_context")
# What the base install has; `taskq` must import with nothing else.
BASE = {"click", "msgpack", "rich"}
# Package of cluster -> what it may not import. `errors` modules are vocabulary, open to all.
CLOSED = {
    "cluster/storage/": ("replication", "server", "monitors", "gateway", "node"),
    "cluster/replication/": ("server", "gateway", "node"),
    "cluster/monitors/": ("storage", "replication", "server", "gateway", "node"),
    "cluster/server/": ("storage", "replication", "gateway", "node"),
    "cluster/config/": ("storage", "replication", "server", "monitors", "gateway", "node"),
    # It is a process of its own, and speaks to the node as any client does.
    "cluster/gateway/": ("storage", "replication", "server", "monitors", "settings", "node"),
}

# Who may import taskq.worker.
WORKER_USERS = (
    *("taskq/worker/", "taskq/__init__.py", "taskq/app/", "taskq/cli/"),
    *("taskq/contrib/django/worker.py", "taskq/contrib/django/management/"),
    "taskq/testing/runner.py",
)
# Code that runs a task's function is used by the worker and the app, and knows neither.
FUNCTIONS, ABOVE_FUNCTIONS = "taskq/functions/", ("taskq.worker", "taskq.app")

# Workflows know an app only by the protocol `Definition`.
WORKFLOWS = "taskq/workflows/"

# The folders of the machine's features. Of the rest of the machine only `features.py` knows them.
FEATURES = ("output", "steps", "schedules", "maps", "flow")
# Keys of records that are not there at all times, or tell only a part of a task.
STORE_KEYS = {f"keys.{name}" for name in ("TASK", "BUNDLE", "CLAIM", "PAYLOAD", "RESULT")}
# The modules that others may import of the store. The rest know where a task is.
STORE = ("counters", "draft", "finished", "leases", "state_counts", "task", "task_index", "tasks")

# Rooms of a crowded package, from the top: each may import only those behind it. "" is what lies
# directly in the package.
ROOMS = {
    "cluster/replication/": (
        "",
        "offline",
        "snapshots",
        "state",
        "raft",
        "log",
        "members",
        "links",
        "peers",
    ),
    "cluster/server/": (
        "",
        "monitoring",
        "connections",
        "dispatch",
        "forwarding",
        "waiting",
        "requests",
        "access",
    ),
    "cluster/storage/": ("offline", "", "state", "log", "leveldb", "folder"),
    "taskq/machine/": ("", *FEATURES, "reads", "rules", "live", "settings", "store", "records"),
    "taskq/client/": ("leases", "", "network", "runtime", "calls"),
    "taskq/worker/": ("", "executors", "functions", "output", "logs"),
    "taskq/cli/": (
        "top",
        "members",
        "flow",
        "maps",
        "submit",
        "queues",
        "outbox",
        "workers",
        "tasks",
        "backup",
        "node",
        "local",
        "",
        "terminal",
    ),
}


@dataclass(frozen=True)
class Import:
    """One imported module, and how: at import time or later, for types only, or if present."""

    module: str
    line: int
    lazy: bool
    types_only: bool
    optional: bool

    @property
    def top(self) -> str:
        return self.module.partition(".")[0]

    def within(self, package: str) -> bool:
        return self.module == package or self.module.startswith(package + ".")


def imports(tree: ast.AST) -> list[Import]:
    return list(_imports(tree, lazy=False, types_only=False, optional=False))


def _imports(node: ast.AST, *, lazy: bool, types_only: bool, optional: bool) -> Iterator[Import]:
    if isinstance(node, ast.Import):
        for name in node.names:
            yield Import(name.name, node.lineno, lazy, types_only, optional)
    elif isinstance(node, ast.ImportFrom):
        # `from a import b` may name the module a.b: both are looked at.
        for name in node.names:
            module = f"{node.module}.{name.name}"
            yield Import(module, node.lineno, lazy, types_only, optional)
    elif isinstance(node, ast.Call) and _called(node) in ("__import__", "import_module"):
        first = node.args[0] if node.args else None
        # A module chosen at run time is reported as such, so that it cannot pass unseen.
        known = isinstance(first, ast.Constant) and isinstance(first.value, str)
        module = str(first.value) if known and isinstance(first, ast.Constant) else "?"
        yield Import(module, node.lineno, lazy, types_only, optional)
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)):
        lazy = True
    if isinstance(node, ast.Try) and any(_catches_import_error(one) for one in node.handlers):
        optional = True
    if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test):
        for child in node.body:
            yield from _imports(child, lazy=lazy, types_only=True, optional=optional)
        for child in node.orelse:
            yield from _imports(child, lazy=lazy, types_only=types_only, optional=optional)
        return
    for child in ast.iter_child_nodes(node):
        yield from _imports(child, lazy=lazy, types_only=types_only, optional=optional)


def _catches_import_error(handler: ast.ExceptHandler) -> bool:
    return handler.type is not None and "ImportError" in ast.unparse(handler.type)


def _called(node: ast.Call) -> str:
    return ast.unparse(node.func).rpartition(".")[2]


def violations(path: str, source: str) -> list[str]:
    """Every broken rule of a source file at `path` (relative to the root), one sentence each."""
    tree = ast.parse(source)
    found = imports(tree)
    sentences = [*_core(path, found), *_arrows(path, found), *_doors(path, found)]
    sentences += [*_cluster(path, found), *_rooms(path, found), *_worker(path, found)]
    sentences += _builders(path, tree, found)
    sentences += _machine(path, tree, found)
    sentences += _telemetry(path, found)
    return [f"{path}:{sentence}" for sentence in sentences]


def is_core(path: str) -> bool:
    top_level = path.startswith("taskq/") and path.count("/") == 1 and path not in SHELL_FILES
    return top_level or path.startswith(CORE_FOLDERS)


def _core(path: str, found: list[Import]) -> Iterator[str]:
    if not is_core(path):
        return
    for one in found:
        if one.top in IMPURE:
            yield f"{one.line}: the core must not import {one.top}"
        if one.top in ("taskq", "cluster") and not _is_core_module(one.module):
            yield f"{one.line}: the core must not import {one.module}, which is outside of it"
        if one.module == "?":
            yield f"{one.line}: the core must not import what is chosen at run time"
        if path.startswith("taskq/machine/") and one.within("taskq.protocol"):
            yield f"{one.line}: the machine must not know the protocol"
        if path.startswith("taskq/protocol/") and one.within("taskq.machine"):
            yield f"{one.line}: the protocol must not know the machine"


def _is_core_module(module: str) -> bool:
    """Whether `module`, or the module of which it may be a member, is core."""
    path = module.replace(".", "/")
    candidates = (f"{path}.py", f"{path.rpartition('/')[0]}.py")
    in_folder = f"{path}/".startswith(CORE_FOLDERS)
    return in_folder or any(is_core(one) and (ROOT / one).exists() for one in candidates)


def _arrows(path: str, found: list[Import]) -> Iterator[str]:
    if not path.startswith("taskq/"):
        return
    for one in found:
        in_command_line = path.startswith("taskq/cli/")
        if one.top == "cluster" and not (in_command_line and (one.lazy or one.types_only)):
            yield f"{one.line}: taskq must not import cluster, but for functions of taskq/cli"
        third_party = one.top not in sys.stdlib_module_names | {"taskq", "cluster", "?"} | BASE
        if one.top == "opentelemetry" and _observes(path):
            continue
        if path.startswith("taskq/contrib/"):  # loaded by the framework that it serves
            continue
        if third_party and not (one.lazy or one.types_only or one.optional):
            yield f"{one.line}: {one.top} is not in the base install: import it in a function"


def _worker(path: str, found: list[Import]) -> Iterator[str]:
    for one in found:
        if path.startswith(FUNCTIONS) and any(map(one.within, ABOVE_FUNCTIONS)):
            yield f"{one.line}: {FUNCTIONS} must not import {one.module}"
        elif path.startswith(WORKFLOWS) and one.within("taskq.app"):
            yield f"{one.line}: {WORKFLOWS} must not import {one.module}"
        elif one.within("taskq.worker") and not path.startswith(WORKER_USERS):
            yield f"{one.line}: only the app and the commands that start one import taskq.worker"


def _observes(path: str) -> bool:
    """Whether a module is loaded only in programs that use OpenTelemetry."""
    module = path.removesuffix(".py").replace("/", ".")
    return path.startswith(TELEMETRY) and module not in OPEN_TELEMETRY


def _telemetry(path: str, found: list[Import]) -> Iterator[str]:
    for one in found:
        is_open = any(one.within(name) for name in OPEN_TELEMETRY)
        lazy = one.lazy and path.startswith(TELEMETRY)
        if one.within("taskq.telemetry") and not (is_open or lazy or _observes(path)):
            yield f"{one.line}: {one.module} is loaded by taskq/telemetry/points.py alone"


def _doors(path: str, found: list[Import]) -> Iterator[str]:
    for one in found:
        door = DOORS.get(one.top)
        if door is not None and not path.startswith(door):
            yield f"{one.line}: only {door} may import {one.top}"


def _cluster(path: str, found: list[Import]) -> Iterator[str]:
    for one in found:
        if one.within("cluster.node") and not path.startswith(("taskq/cli/", "cluster/__main__")):
            yield f"{one.line}: nothing but the command line may import cluster.node"
        if one.types_only:
            continue
        for folder, closed in CLOSED.items():
            for name in closed:
                vocabulary = one.within(f"cluster.{name}.errors")
                if path.startswith(folder) and one.within(f"cluster.{name}") and not vocabulary:
                    yield f"{one.line}: {folder} must not import cluster.{name}; it is handed in"


def _rooms(path: str, found: list[Import]) -> Iterator[str]:
    for package, rooms in ROOMS.items():
        if not path.startswith(package):
            continue
        own = _room_of(path.removeprefix(package).removesuffix(".py"), rooms)
        for one in found:
            inside = one.module.replace(".", "/")
            is_vocabulary = inside.startswith(f"{package}errors/")
            if one.types_only or is_vocabulary or not inside.startswith(package):
                continue
            other = _room_of(inside.removeprefix(package), rooms)
            if rooms.index(other) < rooms.index(own):
                yield f"{one.line}: {package}{own} must not import {one.module}: it stands above"


def _room_of(path: str, rooms: tuple[str, ...]) -> str:
    first = path.partition("/")[0]
    return first if first in rooms else ""


def _machine(path: str, tree: ast.AST, found: list[Import]) -> Iterator[str]:
    if not path.startswith("taskq/machine/"):
        return
    room = path.split("/")[2]
    for one in found:
        is_feature = any(one.within(f"taskq.machine.{name}") for name in FEATURES)
        if is_feature and room not in (*FEATURES, "features.py"):
            yield f"{one.line}: the core must not import {one.module}: use live/feature.py"
    if room in ("store", "account.py"):  # the account reads states that were written whole
        return
    for one in found:
        is_open = any(one.within(f"taskq.machine.store.{name}") for name in STORE)
        if one.within("taskq.machine.store") and not is_open:
            yield f"{one.line}: {one.module} is private to the store: use state.tasks"
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and ast.unparse(node) in STORE_KEYS:
            yield f"{node.lineno}: only the store may use {ast.unparse(node)}: use state.tasks"


def _builders(path: str, tree: ast.AST, found: list[Import]) -> Iterator[str]:
    """A class of another package of cluster with an `open` is opened by node.py alone."""
    if path == "cluster/node.py" or not path.startswith("cluster/"):
        return
    own = ".".join(path.split("/")[:2]).removesuffix(".py")
    parts = ("storage", "replication", "server", "monitors")
    foreign = {
        one.module.rpartition(".")[2]
        for one in found
        if any(one.within(f"cluster.{part}") for part in parts) and not one.within(own)
    }
    for node in ast.walk(tree):
        opens = isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)
        if opens and node.func.attr == "open" and ast.unparse(node.func.value) in foreign:
            yield f"{node.lineno}: only cluster/node.py opens {ast.unparse(node.func.value)}"


def sources() -> list[Path]:
    found = [path for top in ("taskq", "cluster") for path in sorted((ROOT / top).rglob("*.py"))]
    assert len(found) > 20, "the sources were not found"
    return found


def test_arrows() -> None:
    found = (
        violations(path.relative_to(ROOT).as_posix(), path.read_text("utf-8")) for path in sources()
    )
    assert [sentence for sentences in found for sentence in sentences] == []


def test_the_core_exists() -> None:
    names = ("commands", "results", "errors", "limits", "registry")
    missing = [name for name in names if not (ROOT / f"taskq/{name}.py").exists()]
    missing += [name for name in CORE_FOLDERS if not (ROOT / name).exists()]
    assert missing == [], "a part of the core was renamed: the rules above no longer see it"


BAD = [
    *[("taskq/machine/live/queue.py", f"import {name}") for name in sorted(IMPURE)],
    ("taskq/limits.py", "from time import monotonic"),
    ("taskq/protocol/frame.py", "import os.path"),
    ("taskq/protocol/frame.py", "def f():\n    import random"),
    ("taskq/protocol/frame.py", "__import__('socket')"),
    ("taskq/protocol/frame.py", "import importlib\nimportlib.import_module('a' + 'b')"),
    ("taskq/protocol/frame.py", "from taskq.machine import lease"),
    ("taskq/protocol/frame.py", "import taskq.machine.live.queue"),
    ("taskq/machine/live/queue.py", "from taskq import protocol"),
    ("taskq/machine/live/queue.py", "from taskq.protocol.frame import Frame"),
    ("taskq/machine/live/queue.py", "from taskq.client import Client"),
    ("taskq/machine/live/queue.py", "from taskq import Client"),
    ("taskq/machine/store/tasks.py", "from taskq.machine.live.state import State"),
    ("taskq/machine/rules/advance.py", "from taskq.machine.features import FEATURES"),
    ("taskq/machine/machine.py", "from taskq.machine.flow.limit import PLENTY"),
    ("taskq/machine/live/state.py", "if TYPE_CHECKING:\n    import taskq.machine.maps.memory"),
    ("taskq/machine/rules/claim.py", "from taskq.machine.store.young import COUNT_MAX"),
    ("taskq/machine/rules/claim.py", "state.view.get(keys.TASK + task_id)"),
    ("taskq/commands.py", "import taskq"),
    ("taskq/client/shell.py", "import cluster"),
    ("taskq/client/shell.py", "def f():\n    from cluster.node import main"),
    ("taskq/cli/local/up.py", "from cluster.node import main"),
    ("taskq/cli/local/up.py", "import cluster.config"),
    ("taskq/cli/local/up.py", "class A:\n    import cluster"),
    ("taskq/worker/plain.py", "import psutil"),
    ("taskq/worker/plain.py", "try:\n    import psutil\nexcept ValueError:\n    pass"),
    ("taskq/cli/local/up.py", "import yaml"),
    ("cluster/server/connections/tcp.py", "import plyvel"),
    ("cluster/node.py", "def f():\n    from plyvel import DB"),
    ("cluster/storage/log.py", "from pysyncobj import SyncObj"),
    ("cluster/server/connections/tcp.py", "import grpc"),
    ("taskq/client/shell.py", "def f():\n    import opentelemetry"),
    ("taskq/client/shell.py", "def f():\n    from taskq.telemetry.spans import begin"),
    ("taskq/telemetry/points.py", "from opentelemetry import trace"),
    ("taskq/telemetry/points.py", "from taskq.telemetry.spans import begin"),
    ("cluster/storage/log.py", "from cluster.replication.driver import Driver"),
    ("cluster/storage/log.py", "from cluster import server"),
    ("cluster/storage/log.py", "def f():\n    import cluster.server.connections.tcp"),
    ("cluster/server/connections/tcp.py", "from cluster.storage.log.log_store import LogStore"),
    ("cluster/server/connections/tcp.py", "from cluster.replication import driver"),
    ("cluster/monitors/leases.py", "from cluster.replication.driver import Driver"),
    ("cluster/gateway/broker.py", "from cluster.server.access.access import Access"),
    ("cluster/server/connections/tcp.py", "from cluster.gateway.channel import connect"),
    ("cluster/replication/driver.py", "from cluster.server import tcp"),
    ("cluster/replication/driver.py", "from cluster.node import build"),
    ("cluster/logging.py", "from cluster.node import build"),
    ("cluster/replication/links/links.py", "from cluster.replication.raft.raft import Raft"),
    ("cluster/replication/raft/raft.py", "from cluster.replication.driver import Driver"),
    ("cluster/server/access/scope.py", "from cluster.server.requests import quota"),
    ("taskq/worker/functions/workload.py", "from taskq.worker.worker import Worker"),
    ("cluster/gateway/server.py", "from taskq.worker.executors.child import main"),
    ("taskq/contrib/celery/leases.py", "from taskq import worker"),
    ("taskq/functions/target.py", "def f():\n    from taskq.app.application import App"),
    ("taskq/functions/target.py", "import taskq.worker"),
    ("taskq/workflows/run.py", "if TYPE_CHECKING:\n    from taskq.app.application import App"),
    ("taskq/client/worker_session.py", "from taskq.client.leases.keeper import Keeper"),
    (
        "cluster/replication/log/journal.py",
        "from cluster.storage.log.log_store import LogStore\nLogStore.open('x')",
    ),
]


def test_bad_snippets_are_caught() -> None:
    assert [snippet for snippet in BAD if not violations(*snippet)] == []


GOOD = [
    (
        "taskq/machine/live/queue.py",
        "from taskq import limits\nfrom taskq.limits import LEASE_MS_MAX",
    ),
    (
        "taskq/machine/live/queue.py",
        "from taskq.machine.store.task import Task\nimport heapq, struct",
    ),
    ("taskq/protocol/codec.py", "import msgpack\nfrom taskq.registry import COMMANDS"),
    ("taskq/client/shell.py", "import asyncio\nfrom taskq.protocol.frame import Frame"),
    ("taskq/worker/plain.py", "try:\n    import psutil\nexcept ImportError:\n    psutil = None"),
    ("taskq/cli/local/up.py", "def up():\n    from cluster.node import main\n    main()"),
    ("cluster/storage/log.py", "import plyvel"),
    ("cluster/gateway/grpc/interface.py", "import grpc.aio"),
    ("cluster/replication/driver.py", "import pysyncobj.syncobj"),
    ("taskq/client/shell.py", "from taskq.telemetry.points import sending"),
    ("taskq/telemetry/spans.py", "from opentelemetry import trace"),
    ("taskq/telemetry/points.py", "def f():\n    from taskq.telemetry.spans import begin"),
    ("cluster/replication/log/journal.py", "from cluster.storage.log.log_store import LogStore"),
    ("cluster/server/connections/tcp.py", "from cluster.replication.errors import NoLeader"),
    (
        "cluster/server/connections/tcp.py",
        "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n"
        "    from cluster.replication.driver import Driver",
    ),
    ("cluster/node.py", "from cluster.storage.log.log_store import LogStore\nLogStore.open('x')"),
]


def test_good_snippets_pass() -> None:
    assert [sentence for snippet in GOOD for sentence in violations(*snippet)] == []
