"""A signal handler may raise an exception anywhere in a blocking call."""

import asyncio
import inspect
import itertools
import signal
import subprocess
import sys
import threading

import pytest

from taskq.client.runtime.loop_thread import LoopThread
from taskq.client.runtime.watch import StallTimeout
from taskq.functions.hooks.around import on_loop


class Interrupt(BaseException):
    pass


def test_a_handlers_timeout_error_reaches_the_caller():
    def ring(*_):
        raise TimeoutError("mine")

    before = signal.signal(signal.SIGUSR1, ring)
    try:
        threading.Timer(0.1, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1)).start()
        with pytest.raises(TimeoutError, match="mine"):
            LoopThread().run(asyncio.sleep(5))
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_a_call_that_is_interrupted_while_the_thread_starts_closes_its_coroutine(monkeypatch):
    def interrupt(*_):
        raise Interrupt

    monkeypatch.setattr("taskq.client.runtime.loop_thread.start_thread", interrupt)
    coroutine = asyncio.sleep(5)
    with pytest.raises(Interrupt):
        LoopThread().run(coroutine)
    assert inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED


@pytest.mark.lengthy
def test_the_loop_goes_on_wherever_the_caller_is_interrupted():
    # In a process of its own: `sys.setprofile` can hang in one in which other tests have run.
    done = subprocess.run([sys.executable, __file__], capture_output=True, text=True, timeout=30)
    assert done.returncode == 0, done.stderr


def interrupt_everywhere(is_hook):
    thread = LoopThread()
    loop = thread.loop
    for place in itertools.count():
        steps = itertools.count()

        def interrupt(_frame, event, _argument, steps=steps, place=place):
            if event in ("call", "c_return") and next(steps) == place:
                raise Interrupt

        try:
            sys.setprofile(interrupt)
            if is_hook:
                on_loop(lambda call_next: call_next(), loop)
            else:
                thread.run(asyncio.sleep(0.001))
            sys.setprofile(None)
            break
        except Interrupt:
            assert thread.run(asyncio.sleep(0.002, "alive"), StallTimeout(2)) == "alive"
    assert place > 10


if __name__ == "__main__":
    interrupt_everywhere(is_hook=False)
    interrupt_everywhere(is_hook=True)
