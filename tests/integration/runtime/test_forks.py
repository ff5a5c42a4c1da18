"""Forks that run none of Python's hooks, as those of a server that is written in C."""

import pytest

pytestmark = pytest.mark.slow

FORK = """
    import asyncio, ctypes, os, sys, time, traceback, taskq

    def in_child(function):
        "What `function` returns in a child: bytes."
        time.sleep(0.03)  # the client's thread must not be asking for the interpreter's lock
        reader, writer = os.pipe()
        if (pid := ctypes.PyDLL(None).fork()) == 0:
            try:
                os.write(writer, function())
            except BaseException:
                traceback.print_exc()
            os._exit(0)
        os.close(writer)
        os.waitpid(pid, 0)
        return os.read(reader, 4096)
"""


def test_a_child_submits_over_its_own_connection(run) -> None:
    program = """
        client = taskq.Client(URL, timeout=10)
        client.submit("forks")
        made = [in_child(lambda: client.submit("forks").id.bytes) for _ in range(3)]
        client.submit("forks")
        assert {*made} < {task.id.bytes for task in client.tasks(queue="forks")}
        assert len(list(client.tasks(queue="forks"))) == 5
        assert in_child(lambda: client.close() or b"closed") == b"closed"
        client.ping()
    """
    run(FORK, program)


def test_ids_and_pauses_differ_between_children(run) -> None:
    program = """
        from taskq.client.identifier import IdSource
        from taskq.client.runtime.jitter import jitter
        source = IdSource(lambda: 1)  # all in one millisecond
        source.next()
        assert len({in_child(source.next), in_child(source.next), source.next()}) == 3
        assert len({in_child(lambda: jitter().randbytes(16)) for _ in range(2)}) == 2
    """
    run(FORK, program)


def test_a_session_is_another_worker_in_each_child(run) -> None:
    program = """
        client = taskq.Client(URL, timeout=10)
        client.submit_many([{"queue": "sessions"}] * 3)
        session = client.worker(name="shared")
        session.register()
        claim = lambda: session.claim(["sessions"])[0].task_id
        assert len({in_child(claim), in_child(claim), claim()}) == 3
        assert [worker.name for worker in client.workers()] == ["shared"] * 3
    """
    run(FORK, program)


def test_a_child_that_runs_its_parents_loop_connects_again(run) -> None:
    program = """
        import selectors
        loop = asyncio.SelectorEventLoop(selectors.PollSelector())
        client = taskq.AsyncClient(URL, timeout=10)
        submit = lambda: loop.run_until_complete(client.submit("loops")).id.bytes
        submit()
        parents = client.channel._link
        assert in_child(lambda: submit() and b"%d" % (client.channel._link is parents)) == b"0"
        submit()
        assert parents.connected
    """
    run(FORK, program)


def test_the_backend_of_django_works_in_a_child(run) -> None:
    program = """
        import django
        from django.conf import settings
        backend = {"BACKEND": "taskq.contrib.django.Backend", "OPTIONS": {"url": URL}}
        settings.configure(TASKS={"default": backend})
        django.setup()
        try:
            from django.tasks import default_task_backend
        except ImportError:
            from django_tasks import default_task_backend
        submit = lambda: default_task_backend.client.submit("django").id.bytes
        assert [len(one) for one in {submit(), in_child(submit), submit()}] == [16] * 3
    """
    run(FORK, program)


def test_while_uwsgi_loads_no_thread_starts(run) -> None:
    """A worker hangs for ever if a thread holds the interpreter's lock when uWSGI forks."""
    program = """
        import asyncio, sys, threading, types, taskq
        sys.modules["uwsgi"] = uwsgi = types.SimpleNamespace(worker_id=lambda: 0)
        app = taskq.App(URL)
        nothing = app.task(name="nothing", queue="loading")(print)
        nothing.submit()
        asyncio.run(nothing.submit_async())
        assert threading.active_count() == 1
        uwsgi.worker_id = lambda: 1
        nothing.submit()
        assert threading.active_count() == 2
    """
    run(program)
