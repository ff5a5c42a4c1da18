"""The public names, signatures, commands, flags, settings, metrics and loggers of releases stay."""

import json
import pickle  # noqa: TID251
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import taskq
from chaos.live.released import RELEASES, ROOT, NoHistory
from chaos.live.upgrade import environment

pytestmark = pytest.mark.slow

Interface = dict[str, dict[str, list[str]]]
# Patterns of differences that stop no program, each with the reason.
HARMLESS = {
    r"taskq(\.app)?\.Task\(\) .*": "Only `App.task` makes a task.",
    r"setting webhooks.concurrency no longer: defaults to `16`": "The limit is higher.",
    r"setting broker.(payload|result)_size_max no longer: defaults to `1MiB`": (
        "The limits are higher."
    ),
    r"taskq.outbox.add(_async)? no longer: wake defaults to True": (
        "NOTIFY made the application's commits take turns. The relay finds the row without it."
    ),
}


def interface_of(root: Path) -> Interface:
    command = [sys.executable, Path(__file__).with_name("interface.py"), root]
    variables = {**environment(root), "TASKQ_BUILD": "pure"}
    found: Interface = json.loads(subprocess.check_output(command, env=variables))
    # Other tests keep these two pages equal to the code.
    (settings_page,) = root.glob("docs/**/configuration.md")
    settings = settings_page.read_text("utf-8")
    for name, default in re.findall(r"^\| `(\w+\.\S+)` \| (.*?) \|", settings, re.MULTILINE):
        found[f"setting {name}"] = {"facts": [f"defaults to {default}"]}
    for page in root.glob("docs/**/metrics.md"):
        for name, labels in re.findall(r"`(tq_\w+)\{([\w, ]+)\}`", page.read_text("utf-8")):
            found[f"metric {name}"] = {"facts": [f"has {x}" for x in re.findall(r"\w+", labels)]}
        for name in re.findall(r"`(tq_\w+)`", page.read_text("utf-8")):
            found.setdefault(f"metric {name}", {})
    return found


def loggers_of(root: Path) -> set[str]:
    names = set()
    for path in (*root.glob("taskq/**/*.py"), *root.glob("cluster/**/*.py")):
        module = ".".join(path.relative_to(root).with_suffix("").parts)
        given = re.findall(r'get_?[lL]ogger\((?:__name__|"(.+?)")\)', path.read_text("utf-8"))
        names |= {name or module for name in given}
    return names


def differences(old: Interface, new: Interface) -> Iterator[str]:
    for name, was in sorted(old.items()):
        if name not in new:
            yield f"{name} is gone"
            continue
        for fact in sorted({*was.get("facts", ())} - {*new[name].get("facts", ())}):
            yield f"{name} no longer: {fact}"
        for argument in sorted({*new[name].get("required", ())} - {*was.get("required", ())}):
            yield f"{name} now requires {argument}"


@pytest.fixture(scope="module")
def present() -> Interface:
    return interface_of(ROOT)


@pytest.mark.parametrize("version", RELEASES)
def test_nothing_is_taken_away(version: str, present: Interface, tmp_path: Path) -> None:
    try:
        RELEASES[version].copy_packages(tmp_path)
        old = interface_of(RELEASES[version].extract(tmp_path, "docs"))
    except NoHistory as error:
        pytest.skip(str(error))
    assert {"taskq.Client.submit", "$ taskq dead redrive", "setting broker.port"} <= old.keys()
    assert "takes max_retries=" in old["taskq.App.task"]["facts"]
    found = differences(old, present)
    breaks = [one for one in found if not any(re.fullmatch(known, one) for known in HARMLESS)]
    assert not breaks, "\n".join(breaks)
    # The comparison does notice what is missing: the first release lacks much of the present.
    if version == "0.1.0":
        assert {
            "taskq.Retry is gone",
            "taskq.App.task no longer: takes unique=",
            "$ taskq worker no longer: takes --reload alone",
            "setting raft.previous_secret is gone",
            "metric tq_tasks_pending_limit is gone",
        } <= set(differences(present, old))


def test_loggers_keep_their_names(tmp_path: Path) -> None:
    try:
        old = loggers_of(RELEASES["0.3.0"].extract(tmp_path, "taskq", "cluster"))
    except NoHistory as error:
        pytest.skip(str(error))
    assert {"audit", "taskq.worker", "cluster.node"} <= old
    unused = {
        "cluster.gateway.http.port",
        "cluster.replication.driver",
        "cluster.server.connections.tcp",
    }
    assert old - loggers_of(ROOT) <= unused


def test_the_last_release_finds_our_classes_in_a_pickle(tmp_path: Path) -> None:
    try:
        root = RELEASES["0.3.0"].copy_packages(tmp_path)
    except NoHistory as error:
        pytest.skip(str(error))
    ours = pickle.dumps({name: pickle.dumps(getattr(taskq, name)) for name in taskq.__all__})
    program = (
        "import pickle, sys, taskq; ours = pickle.load(sys.stdin.buffer)\n"
        "for x in taskq.__all__: assert pickle.loads(ours[x]) == getattr(taskq, x), x"
    )
    command = [sys.executable, "-c", program]
    subprocess.run(command, input=ours, cwd=root, env=environment(root), check=True)
