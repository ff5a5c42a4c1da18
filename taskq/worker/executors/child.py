"""A pool process: loads the functions once or inherits them, then runs one task after the other.

The main thread runs plain functions, so that signals and libraries that insist on it work.
Coroutines run on a loop in a thread beside it. A third thread listens to the parent and does
nothing else. What a function prints goes to standard error.

Signals that reach all processes of a service at once end nothing here: the parent gets them, too,
and decides what becomes of running tasks. A handler that the app sets for them lasts until the end
of its import, hook or run.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import itertools
import logging
import os
import select
import signal
import sys
import threading
import time
from _thread import start_new_thread
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from taskq.client.runtime.current_run import WaitTarget
from taskq.client.runtime.green import raise_in_main
from taskq.client.runtime.parent import KILL, end_with_parent
from taskq.client.runtime.real_sleep import real_sleep
from taskq.errors import Refusal, as_exception
from taskq.functions.context import TaskContext, enter
from taskq.functions.function import Ended, failed
from taskq.functions.hooks import sentry
from taskq.functions.interruption import INTERRUPT_SIGNAL, MainThreadInterruption
from taskq.functions.target import Target, WorkerError
from taskq.protocol.revive import revive
from taskq.registry import MESSAGE_OF
from taskq.worker.executors import pipe
from taskq.worker.executors.executor import CANCELLED, StartCheck, ends_round
from taskq.worker.executors.shared_loop import BACKGROUND_SECS, SharedLoop
from taskq.worker.executors.signals import STOP_SIGNALS, warn_of_handlers
from taskq.worker.executors.started_programs import MARK_VARIABLE
from taskq.worker.executors.workload import Workload, load_workload
from taskq.worker.logs.records import send_records
from taskq.worker.logs.replays import filter_replays
from taskq.worker.logs.stream import sturdy_stream, write_lines_at_once
from taskq.workflows.runs.host import Done, Draining, Host

_log = logging.getLogger("taskq.worker")

# With SIGPIPE as it is by default, a write to a node that has gone would end the process.
_OURS = [*STOP_SIGNALS, INTERRUPT_SIGNAL, *([signal.SIGPIPE] if hasattr(signal, "SIGPIPE") else [])]
# The functions of `signal` turn each answer into an Enum, which takes longer than a short run.
_signal: Any = importlib.import_module("_signal")
# A pipe takes so many bytes whole or not at all.
_WHOLE_SIZE_MAX = getattr(select, "PIPE_BUF", 512)


def main(parent_pid: int, path: list[str], target: list[str]) -> None:
    """Imports the app, and serves the parent over standard input and output until it closes them.

    `path` is where the app's modules are looked for, and `target` has the fields of a `Target`.
    """
    end_with_parent(parent_pid, KILL)
    parent = Parent(commands=os.dup(0), answers=os.dup(1))
    sys.path[:] = path
    _serve(parent, lambda: load_workload(Target(*target)))


def main_after_fork(commands: int, answers: int, workload: Workload) -> None:
    """Serves the parent over these pipes, in a forked process that has the app already."""
    _serve(Parent(commands, answers), lambda: workload)


def _serve(parent: Parent, load: Callable[[], Workload]) -> None:
    signals = Signals()
    _redirect_streams()
    first = parent.receive()
    if not first:
        return
    _, mark, levels, queues = first[0]
    os.environ[MARK_VARIABLE] = mark
    shared = SharedLoop()
    try:
        workload = load()
        parent.send([pipe.IMPORTED])
        send_records(lambda fields: parent.send([pipe.LOG, fields]), levels)
        signals.take_back(warn=lambda: None)  # the parent has imported the same, and warned
        workload.start(shared.loop)
        filter_replays()
        signals.take_back()
    except WorkerError as error:
        parent.send([pipe.BROKEN, str(error)])
        return
    parent.send([pipe.READY, sentry.is_active()])
    PoolChild(workload, parent, signals, shared, queues).serve(first[1:])


class Signals:
    """What signals do here: nothing, except for the one that stops a run.

    They are handled and not ignored: programs that a task starts would inherit that, and then take
    no notice of Ctrl-C either.
    """

    def __init__(self) -> None:
        self.interruption = MainThreadInterruption()
        self.interruption.close()
        self._handler = self._handle
        self.take_back()
        if sys.platform != "win32":
            # A child of multiprocessing is ended by SIGTERM, which may come before `_restore`: it
            # is held back until then.
            os.register_at_fork(
                before=lambda: signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS),
                after_in_parent=self._unblock,
                after_in_child=self._restore,
            )

    def take_back(self, warn: Callable[[], None] = warn_of_handlers) -> None:
        """Undoes what the app's code has done to our signals."""
        for number in _OURS:
            if _signal.getsignal(number) is not self._handler:
                warn()
                signal.signal(number, self._handler)
        if sys.platform != "win32":
            _signal.pthread_sigmask(signal.SIG_UNBLOCK, _OURS)

    def _handle(self, number: int, _: object) -> None:
        if number == INTERRUPT_SIGNAL:
            raise_in_main(self.interruption.on_signal)

    def _unblock(self) -> None:
        if sys.platform != "win32":
            signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)

    def _restore(self) -> None:
        for number in STOP_SIGNALS:
            if signal.getsignal(number) == self._handle:
                default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
                signal.signal(number, default)
        self._unblock()


def _redirect_streams() -> None:
    """Lets functions read nothing from standard input, and print to standard error."""
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    os.close(nothing)
    os.dup2(2, 1)
    sys.stdout = sturdy_stream(1, line_buffered=True)
    sys.stderr = sturdy_stream(2)
    write_lines_at_once()


class Parent:
    """The pipes to the parent. All threads send."""

    def __init__(self, commands: int, answers: int) -> None:
        self._commands, self._answers = commands, answers
        self._unpacker = pipe.unpacker()
        self._lock = threading.Lock()

    def send(self, value: list[Any]) -> None:
        """Sends one value whole."""
        packed = pipe.pack(value)
        # A longer value may take several writes, and RunStopped must not come between them.
        is_long = len(packed) > _WHOLE_SIZE_MAX and sys.platform != "win32"
        with self._lock:
            before = is_long and _signal.pthread_sigmask(_signal.SIG_BLOCK, [INTERRUPT_SIGNAL])
            try:
                left = memoryview(packed)
                while left:
                    left = left[os.write(self._answers, left) :]
            finally:
                if is_long:
                    _signal.pthread_sigmask(_signal.SIG_SETMASK, before)

    def receive(self) -> list[list[Any]]:
        """The next values, all that are there; empty at the end. Blocks."""
        while data := os.read(self._commands, pipe.READ_SIZE):
            self._unpacker.feed(data)
            if values := list(self._unpacker):
                return values
        return []


class PipeOutlet:
    """An `Outlet` that leads to the parent. Nothing is gathered here: no thread could send it while
    a computation holds the interpreter lock."""

    def __init__(self, parent: Parent) -> None:
        self.process = os.getpid()
        self._parent = parent
        self._numbers = itertools.count()
        self._marks: dict[int, Callable[[], None]] = {}

    def put(self, token: int, kind: int, step: str, value: Any) -> None:
        """See `Outlet`."""
        self._parent.send([pipe.PUT, token, kind, step, value])

    def when_stored(self, token: int, done: Callable[[], None]) -> None:
        """See `Outlet`."""
        number = next(self._numbers)
        self._marks[number] = done
        self._parent.send([pipe.MARK, token, number])

    def stored(self, number: int) -> None:
        """The parent has answered."""
        self._marks.pop(number)()


class PoolChild:
    """The loops of a pool process."""

    def __init__(
        self,
        workload: Workload,
        parent: Parent,
        signals: Signals,
        shared: SharedLoop,
        queues: list[str],
    ) -> None:
        self._workload = workload
        self._parent = parent
        self._signals = signals
        self._process = os.getpid()
        # The listener fills the line and empties it on recall; a wake-up says it may have a run.
        self._line: deque[list[Any]] = deque()
        self._wakeups: SimpleQueue[bool] = SimpleQueue()
        self._check = StartCheck()
        self._is_closed = False
        self._current: TaskContext | None = None
        self._coroutine: asyncio.Task[Ended] | None = None
        self._extensions: dict[int, Future[int]] = {}
        self._outlet = PipeOutlet(parent)
        self._host = Host(self._ask, outlet=self._outlet)
        self._numbers = itertools.count()
        self._asked: dict[int, tuple[Any, Done]] = {}  # each with the shape of its reply
        self._shared = shared
        self._queues = queues

    def serve(self, first: list[list[Any]]) -> None:
        """Runs tasks until the parent closes its end."""
        for command in first:
            self._obey(command)
        # This and SimpleQueue are imported by name, before the app may let gevent replace them: as
        # a greenlet, the listener would block the whole process.
        start_new_thread(self._listen, ())
        stdout = sys.stdout
        while self._next_wakeup():
            try:
                fields = self._line.popleft()
            except IndexError:
                continue  # it was called back
            if not self._check.allows(fields.pop()):
                self._parent.send([pipe.ENDED, fields[0], None, False, *CANCELLED])
                continue
            self._run_one(fields)
            with contextlib.suppress(OSError, ValueError):  # the outcome is sent: go on
                stdout.flush()
        self._end()

    def _next_wakeup(self) -> bool:
        while True:
            try:
                return self._wakeups.get()
            except Exception:  # noqa: BLE001 - for example after an alarm that a run has left set
                _log.exception("A signal handler of the app failed between two runs.")
                self._wakeups.put(not self._is_closed)  # `get` may have taken one before that

    def _run_one(self, fields: list[Any]) -> None:
        token, task_id, queue_name, name, attempt, headers, payload, deadline_wall, left = fields
        # By position: this is done for each task, and names would take twice as long.
        context = TaskContext(
            task_id,
            token,
            queue_name,
            name,
            attempt,
            headers,
            deadline_wall,
            self._extend,
            self._waits,
            self._host,
            left,
            self._queues,
        )
        interruption = self._signals.interruption
        self._current = context
        began = time.monotonic()
        try:
            interruption.reopen()
            ended = self._workload.clean.new().run(self._run, context, payload, interruption)
        except BaseException as error:  # noqa: BLE001 - whatever it was, it is the outcome
            ended = failed(error)
        secs = time.monotonic() - began
        self._current = None
        if os.getpid() != self._process:
            os._exit(0)  # the function has forked; the outcome is the parent's
        self._signals.take_back()
        if ends_round(ended, secs):
            self._check.end_round()
        self._parent.send([pipe.ENDED, token, secs, interruption.stopped, *ended])

    def _run(
        self, context: TaskContext, payload: bytes, interruption: MainThreadInterruption
    ) -> Ended:
        enter(context)
        found = self._workload.find(context.name)
        if found is None:
            # The parent knows the name: the module was changed in between.
            text = f"UNKNOWN_TASK: the pool process knows no task {context.name!r}"
            return Ended(ok=False, error=text)
        if not found.is_async:
            return found.run(payload, context.headers, interruption)
        interruption.close()  # a coroutine is cancelled instead

        async def body() -> Ended:
            self._coroutine = asyncio.current_task()
            if context.is_cancelled:
                return CANCELLED
            return await found.run_async(payload, context.headers, lambda: context.stop_reason)

        try:
            return asyncio.run_coroutine_threadsafe(body(), self._shared.loop()).result()
        finally:
            self._coroutine = None

    def _end(self) -> None:
        """Lets end what functions have left in the background; names what does not."""
        name_at = time.monotonic() + BACKGROUND_SECS
        self._workload.stop()
        self._shared.close()
        # Python waits for the threads as soon as the main thread has returned.
        arguments = (max(name_at - time.monotonic(), 0.1),)
        threading.Thread(
            target=_name_threads, args=arguments, name="taskq-end", daemon=True
        ).start()

    # --- the listener ---------------------------------------------------------------------------

    def _listen(self) -> None:
        while commands := self._parent.receive():
            for command in commands:
                self._obey(command)
        if self._current is not None:
            os._exit(1)  # nobody is left who wants the outcome
        self._is_closed = True
        self._wakeups.put(False)

    def _obey(self, command: list[Any]) -> None:
        verb = command[0]
        if verb == pipe.RUN:
            self._line.append(command[1:])
            self._wakeups.put(True)
        elif verb == pipe.ANSWER:
            self._answered(*command[1:])
        elif verb == pipe.STORED:
            self._outlet.stored(command[1])
        elif verb == pipe.RECALL:
            self._give_back()
        elif verb == pipe.CANCEL:
            self._cancel(*command[1:])
        elif verb == pipe.STOP:
            self._stop(command[1])
        elif verb == pipe.STUCK:
            self._set_stuck(*command[1:])
        elif verb == pipe.EXTENDED:
            self._extended(*command[1:])

    def _give_back(self) -> None:
        tokens = []
        while True:
            try:
                tokens.append(self._line.pop()[0])
            except IndexError:
                break
        self._parent.send([pipe.BACK, tokens])

    def _cancel(self, token: int, reason: str) -> None:
        context, coroutine = self._current, self._coroutine
        if context is None or context.token != token:
            return
        context.cancel(reason)
        if coroutine is not None:
            coroutine.get_loop().call_soon_threadsafe(coroutine.cancel)

    def _stop(self, token: int) -> None:
        context = self._current
        if context is not None and context.token == token:
            self._signals.interruption.stop(context.stop_reason)

    # --- waiting for other tasks ----------------------------------------------------------------

    def _waits(self, token: int, begins: bool, awaited: WaitTarget) -> None:
        self._parent.send([pipe.WAITS, token, begins, int(awaited.kind), awaited.task_id])

    def _set_stuck(self, token: int, stuck: bool, gets_extra_slot: bool) -> None:
        context = self._current
        if context is not None and context.token == token:
            context.set_stuck(stuck, context.served_queues, gets_extra_slot=gets_extra_slot)

    # --- the steps of workflows -----------------------------------------------------------------

    def _ask(self, command: Any, done: Done) -> None:
        if os.getpid() != self._process:
            os._exit(0)  # a step has forked; its result is the parent's
        number, message = next(self._numbers), MESSAGE_OF[type(command)]
        self._asked[number] = message.reply, done
        self._parent.send([pipe.ASK, number, message.code, command])

    def _answered(
        self, number: int, is_draining: bool, reply: list[Any] | None, code: str, text: str
    ) -> None:
        shape, done = self._asked.pop(number)
        answer: Any = as_exception(Refusal(code, text)) if reply is None else revive(shape, reply)
        done(Draining(answer) if is_draining else answer)

    # --- longer leases --------------------------------------------------------------------------

    def _extend(self, token: int, lease_ms: int | None) -> Future[int]:
        future = self._extensions[token] = Future()
        self._parent.send([pipe.EXTEND, token, lease_ms])
        return future

    def _extended(self, token: int, lease_ms: int | None, code: str, text: str) -> None:
        future = self._extensions.pop(token, None)
        if future is None or future.cancelled():
            return
        if lease_ms is None:
            future.set_exception(as_exception(Refusal(code, text)))
        else:
            future.set_result(lease_ms)


def _name_threads(after_secs: float) -> None:
    real_sleep(after_secs)
    for thread in threading.enumerate():
        if not thread.daemon and thread is not threading.main_thread():
            _log.warning("Background thread %s is killed because its process exits.", thread.name)
