"""gevent and eventlet, whenever they patch the process."""

import pytest

from tests.integration.tls.files import Files
from tests.nodes import serving_node

pytestmark = pytest.mark.slow

PATCHES = {
    "gevent": "from gevent import monkey, spawn; monkey.patch_all(); end = lambda one: one.get()",
    "eventlet": "from eventlet import monkey_patch, spawn; monkey_patch(); end = lambda one: one.wait()",  # noqa: E501
}
# By host name, which is looked up in a thread.
IMPORT = "import taskq; client = taskq.Client(URL.replace('127.0.0.1', 'localhost'), timeout=10)"
USE = "client.ping()"
AT_ONCE = """
    import asyncio, os, time
    unclaimed = client.submit("nobody")
    def wait():
        try:
            unclaimed.result(timeout=20)
        except taskq.TaskCancelled:
            return "cancelled"
    waiting = spawn(wait)
    assert len({end(one).id for one in [spawn(client.submit, "green") for _ in range(8)]}) == 8
    assert asyncio._get_running_loop() is None
    unclaimed.cancel()
    assert end(waiting) == "cancelled"
    client.close()
"""


@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize("position", range(3), ids=["first", "after-import", "after-use"])
def test_greenlets_call_at_once(run, library: str, position: int) -> None:
    steps = [IMPORT, USE][: max(position, 1)]
    steps.insert(position, PATCHES[library])
    run(*steps, AT_ONCE)


@pytest.mark.parametrize("left_out", ["thread", "select"])
def test_a_patch_that_leaves_something_out(run, left_out: str) -> None:
    program = """
        for one in [spawn(client.submit, "green") for _ in range(8)]:
            end(one)
        # A thread that has switched to a hub of its own can crash the process at its exit.
        from gevent._hub_local import get_hub_if_exists
        from gevent.monkey import is_module_patched
        from taskq.client.runtime.loop_thread import loop_thread
        async def hub_has_run():
            return bool(get_hub_if_exists())
        assert is_module_patched("threading") or not loop_thread().run(hub_has_run())
    """
    patch = PATCHES["gevent"].replace("patch_all()", f"patch_all({left_out}=False)")
    run(patch, IMPORT, program)


@pytest.mark.parametrize("library", PATCHES)
def test_the_loops_greenlet_does_not_read_its_parents_replies_after_a_fork(run, library) -> None:
    program = """
        import os, time
        while not client.core.channel.connected:  # the first answer may come a moment earlier
            client.ping()
        connection = client.core.channel._link._connection
        if (child := os.fork()) == 0:
            client.submit("child")
            time.sleep(1.5)
            os._exit(0 if time.process_time() < 0.5 else 1)
        until = time.monotonic() + 1
        while time.monotonic() < until:
            client.submit("parent", timeout=3)
        assert client.core.channel._link._connection is connection
        assert os.waitpid(child, 0)[1] == 0
    """
    run(PATCHES[library], IMPORT, program)


@pytest.mark.parametrize("first", ["", USE], ids=["first-call", "later-call"])
def test_calls_from_a_thread_of_gevents_pool(run, first: str) -> None:
    program = """
        import gevent
        for _ in range(20):
            gevent.get_hub().threadpool.apply(client.ping)
            client.ping()
    """
    run(PATCHES["gevent"], IMPORT, first, program)


def test_a_coroutine_of_the_program_keeps_its_loop_and_task(run) -> None:
    program = """
        import asyncio
        async def main():
            before = asyncio.get_running_loop(), asyncio.current_task()
            for _ in range(2):
                client.ping()
                assert (asyncio.get_running_loop(), asyncio.current_task()) == before
                await asyncio.sleep(0.01)
        asyncio.run(main())
    """
    run(PATCHES["gevent"], IMPORT, program)


def test_a_timeout_of_gevent_ends_only_its_call(run) -> None:
    program = """
        import gevent
        unclaimed = client.submit("nobody")
        with gevent.Timeout(0.1, False):
            unclaimed.result()
            raise AssertionError
        assert unclaimed.status().id == unclaimed.id
    """
    run(PATCHES["gevent"], IMPORT, program)


@pytest.mark.parametrize("made", ["before", "after"])
def test_tls_in_a_process_that_is_patched_after_the_import(run, tmp_path, made: str) -> None:
    """Contexts of the unpatched `ssl` are known for RecursionError after the patch."""
    files = Files(tmp_path / "certs")
    with serving_node(tmp_path, files.api("node")) as node:
        make = f"""
            import taskq
            client = taskq.Client("taskqs://127.0.0.1:{node.port}", ca_file="{files.ca}")
        """
        before = make if made == "before" else "import taskq"
        run(before, PATCHES["gevent"], "" if made == "before" else make, USE)


def test_an_async_hook_in_a_thread_of_gevents_pool(run) -> None:
    program = """
        import gevent, taskq
        app = taskq.App(URL)
        @app.around_submit
        async def hook(submission, call_next):
            return await call_next()
        task = app.task(name="hooked", queue="green")(lambda: None)
        task.submit()
        assert gevent.get_hub().threadpool.apply(task.submit).id
    """
    run(PATCHES["gevent"], program)
