"""examples/map_reduce on three nodes, through killed workers and a killed leader."""

import json
import os
import runpy
import shutil
import sysconfig
from collections import Counter
from pathlib import Path

import pytest

import taskq
from tests.integration.examples.conftest import Example
from tests.waiting import until


@pytest.mark.slow
def test_the_counts_are_the_same(example: Example) -> None:
    sources = example.folder / "sources"
    for package in ("asyncio", "email", "json"):
        ignored = shutil.ignore_patterns("__pycache__", "test*")
        shutil.copytree(
            Path(sysconfig.get_path("stdlib")) / package, sources / package, ignore=ignored
        )
    files = list(sources.rglob("*.py"))
    imported_by = runpy.run_path(str(example.folder / "imports.py"))["imported_by"]
    wanted = sum(map(imported_by, files), Counter(mended=1))
    broken = sources / "broken.py"
    broken.write_text("import")
    # The task that reads this file does not end until the test lets it.
    endless = sources / "_endless.py"
    os.mkfifo(endless)
    assert len(files) > 60

    up = example.up()
    command = f"{example.command('python most_imported.py').rpartition(' ')[0]} {sources}"
    program = example.start(command)
    program.printed("Graph ")
    graph = program.log.split()[1]
    with taskq.Client(example.url) as client:

        def completed() -> int:
            return client.stats().states["completed"]

        for _ in range(2):
            before = completed()
            worker = example.start(example.command("taskq worker"))
            until(lambda: completed() > before + 3, within_secs=30)  # noqa: B023
            worker.kill()
        example.start(example.command("taskq worker"))
        up.kill_leader(client)
        with endless.open("w"):
            endless.unlink()
            endless.touch()
        assert program.process.wait(50) == 1, program.log
        assert "SyntaxError" in program.log
        tasks = list(client.tasks(name="imports.imported_by"))
        assert Counter(one.state.name for one in tasks) == {"COMPLETED": len(files) + 1, "DEAD": 1}
        assert any(client.status(one.id).lease_expiries for one in tasks), "no run was killed"

        broken.write_text("import mended")
        example.run(f"taskq dead redrive {graph}")
        assert json.loads(client.result(graph, timeout=30)) == wanted
        tasks = list(client.tasks(name="imports.imported_by"))
        assert Counter(one.state.name for one in tasks) == {"COMPLETED": len(files) + 2}
    shutil.rmtree(sources / "asyncio")
    shutil.rmtree(sources / "email")
    counts = sum(map(imported_by, sources.rglob("*.py")), Counter())
    count, module = example.run(command)[0].splitlines()[0].split()
    assert int(count) == counts[module] == max(counts.values())
