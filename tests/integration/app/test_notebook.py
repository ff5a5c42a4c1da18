"""A worker where `__main__` has no file and an event loop runs, as in the kernel of a notebook."""

import sys
import textwrap
import threading
from types import ModuleType

import pytest

import taskq
from taskq.testing import Broker
from tests.waiting import until


async def test_the_advice_works_and_the_worker_follows_the_cells(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))
    monkeypatch.setattr("taskq.worker.worker.configure", lambda: None)  # pytest's logging stays
    cells = vars(sys.modules["__main__"])
    with Broker() as broker:
        exec(f"import taskq\napp = taskq.App({broker.url!r})", cells)
        exec("@app.task\ndef answer(): return 1", cells)
        with pytest.raises(taskq.WorkerError) as first:
            exec("app.worker().run()", cells)
        with pytest.raises(RuntimeError) as second:
            exec("app.worker(executor='thread').run()", cells)
        advice = str(first.value).partition("\n\n")[2]
        assert str(second.value).endswith(advice)

        before = set(threading.enumerate())
        exec(textwrap.dedent(advice), cells)
        [thread] = (one for one in {*threading.enumerate()} - before if one.name.endswith("(run)"))
        with cells["app"]:
            try:
                assert cells["answer"].submit().result(30) == 1
                exec("@app.task\ndef answer(): return 2", cells)
                exec("@app.workflow\ndef twice(): return 2 * answer.submit().result()", cells)
                assert cells["twice"].submit().result(30) == 4
                exec(f"app = taskq.App({broker.url!r})\n@app.task\ndef answer(): return 3", cells)
                with cells["app"]:
                    assert cells["answer"].submit().result(30) == 3
            finally:
                cells["worker"].stop()
                until(lambda: not thread.is_alive())
