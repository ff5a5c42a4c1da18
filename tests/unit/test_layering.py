"""The arrows between packages, read from the imports of the sources.

    taskq core (commands ... machine, protocol)  <-  taskq shells  <-  cluster  <-  cluster/node.py

The core decides and touches nothing outside; every third-party system has one door; only node.py
builds objects of other packages. Imports make no circle, and no package uses the private attributes
of another. Each rule is also shown to catch a bad snippet.
"""

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

# Every module that lies directly in taskq/, but for the facade, its command and its messages.
SHELL_FILES = {
    f"taskq/{name}.py" for name in ("__init__", "__main__", "installation", "loading", "warning")
}
CORE_FOLDERS = tuple(
    f"taskq/{name}/"
    for name in ("cron", "machine", "membership", "messages", "primitives", "protocol", "text")
)
# What would let the outside in: clocks, chance, the system, other loops.
IMPURE = {
    *("asyncio", "threading", "time", "random", "uuid", "os", "socket", "logging"),
    *("concurrent", "multiprocessing", "pathlib", "secrets", "select", "selectors", "signal"),
    *("ssl", "subprocess", "tempfile", "plyvel", "pysyncobj"),
}
# Third-party systems and the only places that may know them.
DOORS = {
    "botocore": "taskq/backup/s3_service.py",
    "plyvel": "cluster/storage/leveldb/binding.py",
    "plyvel_next": "cluster/storage/leveldb/binding.py",
    "pysyncobj": "cluster/replication/",
    "grpc": "cluster/gateway/grpc/",
    "h11": "cluster/gateway/http/",
    "opentelemetry": "taskq/telemetry/",
}
# The modules of taskq/telemetry that anybody may import. They load the others, which import
# `opentelemetry` at once, only if a program uses it.
TELEMETRY = "taskq/telemetry/"
OPEN_TELEMETRY = tuple(f"taskq.telemetry.{one}" for one in ("observer", "points", "trace_context"))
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
    *("taskq/worker/", "taskq/public/worker.py", "taskq/app/", "taskq/cli/"),
    *("taskq/contrib/django/worker.py", "taskq/contrib/django/management/"),
    *("taskq/testing/runner.py", "taskq/testing/task_call.py"),
)
# Public annotations must resolve at run time, so these write `taskq.App` or `taskq.Worker`.
DEFERRED_NAMES = {
    (f"taskq/app/{name}.py", "taskq/__init__.py")
    for name in ("application", "graph", "handle", "signals", "task", "values", "workflow")
}
# `Run` owns the parts in the subfolders beside it, which may name it as a type.
RUN_FILE = "taskq/workflows/runs/run.py"
RUN_FOLDER = "taskq/workflows/runs/"
# Imported only for a connection of the framework that they serve.
ADAPTERS = ("taskq/outbox/in_django.py", "taskq/outbox/in_sqlalchemy.py")

# Attributes of named tuples and of libraries, whose names some of our classes have, too.
FOREIGN_PRIVATE = {
    "_args",
    "_cache",
    "_clear",
    "_context",
    "_fields",
    "_make",
    "_replace",
    "_threads",
}

# The folders of the machine's features. Of the rest of the machine only `features.py` knows them.
FEATURES = ("output", "steps", "schedules", "maps", "flow", "catalogue")
# Keys of records that are not there at all times, or tell only a part of a task.
STORE_KEYS = {f"keys.{name}" for name in ("TASK", "BUNDLE", "CLAIM", "PAYLOAD", "RESULT")}
# The modules that others may import of the store. The rest know where a task is.
STORE = ("counters", "draft", "finished", "leases", "state_counts", "task", "task_index", "tasks")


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


parsed = cache(ast.parse)


@cache
def nodes_of(tree: ast.AST) -> list[ast.AST]:
    return list(ast.walk(tree))


@cache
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
        if not isinstance(child, ast.Name | ast.Constant | ast.expr_context):  # most nodes
            yield from _imports(child, lazy=lazy, types_only=types_only, optional=optional)


def _catches_import_error(handler: ast.ExceptHandler) -> bool:
    return handler.type is not None and "ImportError" in ast.unparse(handler.type)


def _called(node: ast.Call) -> str:
    return getattr(node.func, "attr", "") or getattr(node.func, "id", "")


def violations(path: str, source: str) -> list[str]:
    """Every broken rule of a source file at `path` (relative to the root), one sentence each."""
    tree = parsed(source)
    found = imports(tree)
    sentences = [*_core(path, found), *_arrows(path, found), *_doors(path, found)]
    sentences += [*_cluster(path, found), *_worker(path, found)]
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
        if path.startswith(("taskq/contrib/", *ADAPTERS)):  # loaded by the framework that it serves
            continue
        if third_party and not (one.lazy or one.types_only or one.optional):
            yield f"{one.line}: {one.top} is not in the base install: import it in a function"


def _worker(path: str, found: list[Import]) -> Iterator[str]:
    for one in found:
        if one.within("taskq.worker") and not path.startswith(WORKER_USERS):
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


def _machine(path: str, tree: ast.AST, found: list[Import]) -> Iterator[str]:
    if not path.startswith("taskq/machine/"):
        return
    room = path.split("/")[2]
    if room == "mending":  # a repair rewrites the stored records of all parts
        return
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
    for node in nodes_of(tree):
        is_constant = isinstance(node, ast.Attribute) and node.attr.isupper()
        if is_constant and ast.unparse(node) in STORE_KEYS:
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
    for node in nodes_of(tree):
        opens = isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)
        if opens and node.func.attr == "open" and ast.unparse(node.func.value) in foreign:
            yield f"{node.lineno}: only cluster/node.py opens {ast.unparse(node.func.value)}"


def circles(files: dict[str, str]) -> list[str]:
    """Circles among the files and folders that lie side by side, with the imports that make them.

    Every import counts, also in a function or for types only. The one exception is a type from a
    file in the same folder, or from `RUN_FILE` below its folder, because an object may refer to
    its owner. `DEFERRED_NAMES` is exempt.
    """
    arrows: dict[str, dict[str, dict[str, str]]] = defaultdict(lambda: defaultdict(dict))
    for path, source in files.items():
        for one in imports(parsed(source)):
            if (target := _file_of(one.module, files)) in (None, path):
                continue
            if (path, target) in DEFERRED_NAMES:
                continue
            if one.types_only and target == RUN_FILE and path.startswith(RUN_FOLDER):
                continue
            ours, theirs = path.split("/"), target.split("/")
            depth = next(n for n, part in enumerate(ours) if part != theirs[n])
            are_neighbours = len(ours) == len(theirs) == depth + 1
            # The command line starts nodes; `_arrows` has the rule for that.
            if depth and not (are_neighbours and one.types_only):
                folder = "/".join(ours[:depth])
                arrows[folder][ours[depth]].setdefault(theirs[depth], f"{path}:{one.line}")
    found = []
    for folder, graph in arrows.items():
        try:
            TopologicalSorter(graph).prepare()
        except CycleError as error:
            names = error.args[1][::-1]
            steps = [f"{graph[a][b]} imports {b}" for a, b in pairwise(names)]
            found.append(f"{folder}: {', '.join(steps)}")
    return found


def _file_of(module: str, files: dict[str, str]) -> str | None:
    """The file of a module, or of the module that has this member."""
    path = module.replace(".", "/")
    stems = (path, path.rpartition("/")[0])
    candidates = (f"{stem}{end}" for stem in stems for end in (".py", "/__init__.py"))
    return next((one for one in candidates if one in files), None)


def intrusions(files: dict[str, str]) -> list[str]:
    """Uses of a private attribute that only other packages define."""
    owners: dict[str, set[str]] = defaultdict(set)
    uses = []
    for path, source in files.items():
        package = "/".join(path.split("/")[: 3 if path.startswith("taskq/contrib/") else 2])
        for node in nodes_of(parsed(source)):
            if isinstance(node, ast.ClassDef):
                for member in node.body:
                    target = getattr(member, "target", member)
                    owners[getattr(target, "name", getattr(target, "id", ""))].add(package)
            elif isinstance(node, ast.Attribute) and re.fullmatch("_[a-z].*", node.attr):
                if not (isinstance(node.value, ast.Name) and node.value.id in ("self", "cls")):
                    uses.append((path, package, node))
                elif isinstance(node.ctx, ast.Store):
                    owners[node.attr].add(package)
    return [
        f"{path}:{node.lineno}: {ast.unparse(node)} is private to another package"
        for path, package, node in uses
        if owners[node.attr] and package not in owners[node.attr]
        if node.attr not in FOREIGN_PRIVATE
    ]


@pytest.fixture(scope="module")
def sources() -> dict[str, str]:
    paths = [path for top in ("taskq", "cluster") for path in sorted((ROOT / top).rglob("*.py"))]
    assert len(paths) > 20, "the sources were not found"
    yield {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in paths}
    for cached in (parsed, nodes_of, imports):
        cached.cache_clear()


@pytest.mark.lengthy
def test_arrows(sources) -> None:
    assert [one for path, source in sources.items() for one in violations(path, source)] == []


def test_no_circle(sources) -> None:
    assert circles(sources) == []


@pytest.mark.lengthy
def test_no_package_uses_private_attributes_of_another(sources) -> None:
    assert intrusions(sources) == []


@pytest.mark.parametrize(
    ("back", "is_circle"),
    [
        ({"p/a/two.py": "", "p/b/one.py": "from p.a.two import X"}, True),
        ({"p/b/one.py": "def f():\n    import p.a.one"}, True),
        ({"p/b/one.py": "if TYPE_CHECKING:\n    from p.a import one"}, True),
        ({"p/b/one.py": "import p.c", "p/c.py": "import p.a.one"}, True),
        ({"p/b/one.py": "import p.b.two", "p/b/two.py": "def f():\n    import p.b.one"}, True),
        ({"p/b/one.py": "import p.b.c", "p/b/c.py": "if TYPE_CHECKING:\n import p.b.one"}, False),
        ({"p/b/one.py": "import p.c", "p/c.py": ""}, False),
    ],
)
def test_circles_are_caught(back, is_circle) -> None:
    assert bool(circles({"p/a/one.py": "from p.b.one import Y", **back})) == is_circle


@pytest.mark.parametrize(("guard", "is_circle"), [("TYPE_CHECKING", False), ("True", True)])
def test_a_part_of_a_run_may_import_its_owner_only_as_a_type(guard, is_circle) -> None:
    files = {
        RUN_FILE: "import taskq.workflows.runs.steps.names",
        f"{RUN_FOLDER}steps/names.py": f"if {guard}:\n    import taskq.workflows.runs.run",
    }
    assert bool(circles(files)) == is_circle


def test_intrusions_are_caught() -> None:
    owner = {"p/a/one.py": "class A:\n    def _ask(self):\n        self._id = 1"}
    assert intrusions({**owner, "p/a/two.py": "a._id, a._ask()"}) == []
    assert len(intrusions({**owner, "p/b/two.py": "a._id, a._ask(), os._exit"})) == 2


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
    ("taskq/machine/machine.py", "from taskq.machine.flow.lines.rates import PLENTY"),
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
    ("cluster/monitors/duties.py", "from cluster.replication.driver import Driver"),
    ("cluster/gateway/upstream/broker.py", "from cluster.server.access.access import Access"),
    ("cluster/server/connections/tcp.py", "from cluster.gateway.upstream.channel import connect"),
    ("cluster/replication/driver.py", "from cluster.server import tcp"),
    ("cluster/replication/driver.py", "from cluster.node import build"),
    ("cluster/logging.py", "from cluster.node import build"),
    ("cluster/gateway/server.py", "from taskq.worker.executors.child import main"),
    ("taskq/contrib/celery/leases.py", "from taskq import worker"),
    ("taskq/functions/target.py", "import taskq.worker"),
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
    ("cluster/storage/leveldb/binding.py", "import plyvel"),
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
