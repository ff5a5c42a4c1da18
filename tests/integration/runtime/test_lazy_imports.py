"""The lazy imports of Python 3.15.

If the tests run on 3.14, an installed 3.15 runs the programs, with this environment's pure Python
packages. `.ci/leveldb` runs this file on 3.15 itself, where a node and all optional packages load.
"""

import os
import subprocess
import sys
import sysconfig
import textwrap
from pathlib import Path

import pytest

import taskq
from taskq.primitives.lazy_imports import HAS_LAZY_IMPORTS
from tests.nodes import serving_node

ROOT = Path(__file__).parents[3]
APP = "import taskq\napp = taskq.App(queue='shop')\n"
SIGNALS = "import taskq\napproved = taskq.Signal('approved', int)\n"
LOAD = "from taskq.functions.target import WorkerError, load, parse_target\n"


class Project:
    """A user's folder, in which programs run on Python 3.15."""

    def __init__(self, python: str, folder: Path) -> None:
        self._python = python
        self._folder = folder
        self.write("shop/__init__.py", "")

    def write(self, name: str, *parts: str) -> None:
        path = self._folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text("\n".join(map(textwrap.dedent, parts)))

    def run(self, *parts: str, mode: str = "normal", **variables: str) -> str:
        """Runs a program with that mode of lazy imports, and returns its output."""
        self.write("program.py", *parts)
        variables["PYTHONPATH"] = os.pathsep.join([str(ROOT), sysconfig.get_path("purelib")])
        variables["PYTHON_LAZY_IMPORTS"] = mode
        variables["TASKQ_BUILD"] = "pure"
        done = subprocess.run(
            [self._python, "program.py"],
            cwd=self._folder,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            timeout=50,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()


@pytest.fixture(scope="module")
def python() -> str:
    if HAS_LAZY_IMPORTS:
        return sys.executable
    command = ["sh", ROOT / ".ci/python", "--find", "python3.15"]
    found = subprocess.run(command, capture_output=True, text=True)
    if found.returncode != 0:
        pytest.skip("Python 3.15 is not installed; `sh .ci/python 3.15` fetches it")
    return found.stdout.strip()


@pytest.fixture
def project(python: str, tmp_path: Path) -> Project:
    return Project(python, tmp_path)


def test_taskq_loads_the_same_modules_if_all_imports_are_lazy(project: Project) -> None:
    program = """
        import sys, taskq
        taskq.Worker
        print(sorted(name for name in sys.modules if name.startswith("taskq")))
    """
    assert project.run(program, mode="all") == project.run(program)


@pytest.mark.slow
def test_every_module_that_imports_does_so_if_all_imports_are_lazy(project: Project) -> None:
    program = """
        import importlib, pathlib, taskq
        root = pathlib.Path(taskq.__file__).parents[1]
        for path in [*sorted(root.glob("taskq/**/*.py")), *sorted(root.glob("cluster/**/*.py"))]:
            name = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
            if not name.endswith("__main__"):
                try:
                    importlib.import_module(name)
                except Exception:
                    continue  # It needs an optional package, or Django's settings.
                print(name)
    """
    eager = set(project.run(program).split())
    assert "taskq.cli.main" in eager
    assert eager <= set(project.run(program, mode="all").split())


def test_the_mode_and_the_filter_of_the_program_still_apply_to_it(project: Project) -> None:
    project.write("shop/tasks.py", APP)
    program = """
        import sys
        sys.set_lazy_imports_filter(lambda importer, name, names: name != "sched")
        load(parse_target("shop.tasks:app"))
        import sched, wave
        print("sched" in sys.modules, "wave" in sys.modules)
    """
    assert project.run(LOAD, program, mode="all") == "True False"


def test_an_app_that_is_imported_lazily_is_found(project: Project) -> None:
    project.write("shop/__init__.py", "lazy from shop.tasks import app")
    project.write("shop/tasks.py", APP, "@app.task\ndef mail(): ...", "app.worker().run()")
    assert project.run(LOAD, "print(type(load(parse_target('shop:app'))).__name__)") == "App"


@pytest.mark.parametrize(
    ("target", "said"),
    [("shop:broken", "No module named 'missing'"), ("shop:ap", "Did you mean shop:app?")],
)
def test_the_error_for_a_target_looks_behind_lazy_names(
    project: Project, target: str, said: str
) -> None:
    project.write(
        "shop/__init__.py", "lazy from shop.tasks import app\nlazy import missing as broken"
    )
    project.write("shop/tasks.py", APP)
    program = f"""
        try:
            load(parse_target({target!r}))
        except WorkerError as error:
            print(error)
    """
    assert said in project.run(LOAD, program)


@pytest.mark.parametrize(
    ("statement", "signal"),
    [
        ("lazy from shop.signals import approved", "approved"),
        ("lazy from shop import signals", "signals.approved"),
        ("lazy import shop.signals", "shop.signals.approved"),
        ("from shop import exports", "exports.approved"),
    ],
)
def test_a_signal_that_is_imported_lazily_is_published(
    project: Project, statement: str, signal: str
) -> None:
    project.write("shop/signals.py", SIGNALS)
    project.write("shop/exports.py", "lazy from shop.signals import approved")
    program = f"""
        lazy import missing

        @app.workflow
        def order():
            return {signal}.wait() or missing.fallback()

        print(app.worker_catalogue(app.worker_schedules()))
    """
    assert "approved" in project.run(APP, statement, program)


def test_a_worker_has_the_tasks_that_its_tasks_import_lazily(project: Project) -> None:
    task = "from shop.base import app\n@app.task(name='{0}')\ndef {0}(): return {1}"
    project.write("shop/base.py", APP)
    project.write("shop/first.py", "lazy from shop.second import b", task.format("a", "b.submit()"))
    project.write("shop/second.py", "lazy from shop.third import c", task.format("b", "c.submit()"))
    project.write("shop/third.py", task.format("c", "None"))
    program = "from shop.first import app\nprint(*app.worker_functions())"
    assert project.run(program) == "a b c"


def test_a_worker_has_the_tasks_that_an_import_only_registers(project: Project) -> None:
    project.write("shop/tasks.py", APP, "import shop.mails")
    project.write("shop/mails.py", "from shop.tasks import app\n@app.task\ndef mail(): ...")
    program = "print(*load(parse_target('shop.tasks:app')).worker_functions())"
    assert project.run(LOAD, program, mode="all") == "shop.mails.mail"


@pytest.mark.parametrize("annotation", ["Order", "'Order'", "list[Order]"])
@pytest.mark.parametrize("first_module", ["shop.tasks", "shop.models"])
def test_a_type_that_is_imported_lazily_in_a_circle_is_converted(
    project: Project, annotation: str, first_module: str
) -> None:
    tasks = f"""
        lazy from shop.models import Order

        @app.task
        def ship(order: {annotation}) -> None: ...
    """
    models = """
        import dataclasses, shop.tasks
        lazy from datetime import date

        @dataclasses.dataclass
        class Order:
            due_on: date
    """
    project.write("shop/tasks.py", APP, tasks)
    project.write("shop/models.py", models)
    program = f"""
        import {first_module}
        from shop.tasks import app
        print(app.worker_catalogue(app.worker_schedules()))
    """
    published = project.run(program)
    assert "due_on" in published
    assert '"format":"date"' in published


def test_a_lazy_exception_class_is_recognized_before_its_first_use(project: Project) -> None:
    program = """
        import sys
        from taskq.workflows.inferred.handlers import _classes
        lazy from json import JSONDecodeError
        print(_classes(sys._getframe(), [("JSONDecodeError",)])[0].__name__)
    """
    assert project.run(program) == "JSONDecodeError"


@pytest.mark.parametrize("executor", ["process", pytest.param("thread", marks=pytest.mark.slow)])
def test_a_worker_a_workflow_and_commands_run_if_all_imports_are_lazy(
    project: Project, url: str, executor: str
) -> None:
    tasks = """
        import asyncio, taskq
        from datetime import date
        from shop.signals import approved
        app = taskq.App(queue=QUEUE)

        @app.task
        def year(day: date) -> int:
            return day.year

        @app.workflow
        async def order() -> int:
            await asyncio.gather(taskq.sleep_async("pause", 0.01))
            handle = await year.submit_async(date(2000, 1, 2))
            return await handle.result() + await approved.wait_async()
    """
    project.write("shop/signals.py", SIGNALS)
    project.write("shop/tasks.py", f"QUEUE = {executor!r}", tasks)
    program = f"""
        import subprocess, sys
        from shop.signals import approved
        from shop.tasks import order
        command = [sys.executable, "-c", "from taskq.cli.main import main; main()"]
        options = ["--executor={executor}", "--concurrency=1"]
        worker = subprocess.Popen([*command, "worker", "shop.tasks:app", *options])
        try:
            started = order.submit()
            approved.send(started, 27)
            assert started.result(40) == 2027
        finally:
            worker.terminate()
        assert worker.wait() == 0
        subprocess.run([*command, "queues"], check=True)
    """
    assert executor in project.run(program, mode="all", TASKQ_URL=url)


@pytest.mark.skipif(not HAS_LAZY_IMPORTS, reason="it needs a node on Python 3.15")
def test_a_node_serves_if_all_imports_are_lazy(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")
    with serving_node(tmp_path) as node, taskq.Client(node.url) as client:
        assert client.submit("shop", b"").id
