"""`taskq demo`: starts a cluster and a worker, and gives them real work.

It submits a task for each file, kills the leader half-way, and compares the sum of the results with
a direct count. All processes end with the command.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shlex
import shutil
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import click

from taskq.cli import exits
from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.local_cluster import LocalCluster
from taskq.cli.local.ports import free_ports
from taskq.cli.local.process import ChildProcess, require_broker
from taskq.cli.local.wordcount import Totals, count_directly, standard_library
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.progress import Step, progress
from taskq.cli.terminal.quantity import count_text
from taskq.client import AsyncClient
from taskq.client.handle import AsyncTaskHandle
from taskq.client.submission import TaskSpec
from taskq.commands import CancelTask, GetCluster
from taskq.errors import NotFound, TaskError, TaskqError
from taskq.typed.codec import CONTENT_TYPE_HEADER, CONTENT_TYPE_JSON

NODE_COUNT = 3
# How often the child processes are checked.
WATCH_SECS = 0.2


PROBE_SECS = 0.01
# If there is no new leader after this time, the demo fails. Seconds.
RECOVERY_SECS = 30.0
QUEUE = "demo"
FUNCTION = "taskq.cli.local.wordcount:count_file"
# Tasks in one frame.
BATCH_COUNT = 100
# How many results are waited for at the same time.
ASKED_COUNT = 50
SUBMITTED, COUNTED = "submitted", "counted"


@click.command("demo", cls=Command)
@click.option("--once", is_flag=True, help="Exit after printing the totals.")
@click.option("--data", type=click.Path(file_okay=False, path_type=Path),
              help="Data folder. Default: a temporary folder.")  # fmt: skip
@click.option("--concurrency", type=click.IntRange(1), default=os.cpu_count() or 2,
              help="Number of concurrent tasks. Default: the number of processors.")  # fmt: skip
@click.option("--files", "file_count", type=click.IntRange(1), help="Count at most N files.",
              metavar="N")  # fmt: skip
@json_option
@click.pass_context
def demo_command(
    ctx: click.Context,
    once: bool,
    data: Path | None,
    concurrency: int,
    file_count: int | None,
    as_json: bool,
) -> None:
    """Run everything once: a cluster of three nodes, a worker and real work.

    Counts lines and words of every Python file of this interpreter's standard library, one task
    per file, and compares the totals with a direct count. Half-way the leader is killed. Then the
    cluster keeps running for you to try, until Ctrl-C; --once ends after the totals.
    """
    require_broker("demo")
    with StopSignals() as stops, contextlib.ExitStack() as ends:
        ends.callback(stops.ignore)
        try:
            cluster, worker = _start(stops, ends, data, concurrency)
            equal = _run(stops, cluster, worker, file_count, as_json)
            if not once and not as_json:
                _stay(cluster, worker)
        except Interrupted as stop:
            note("\nStopped.")
            ctx.exit(stop.code)
        except BaseExceptionGroup as group:
            # The first task that failed; the others were cancelled because of it.
            raise group.exceptions[0] from None
    ctx.exit(exits.OK if equal else exits.FAILED)


def _start(
    stops: StopSignals, ends: contextlib.ExitStack, data: Path | None, concurrency: int
) -> tuple[LocalCluster, ChildProcess]:
    """Starts three nodes and a worker, each in a process of its own. `ends` ends them in the
    opposite order: the worker first, so that it can report its results, the scratch folder last."""
    with stops.held():
        scratch = Path(tempfile.mkdtemp(prefix="taskq-demo-"))
        ends.callback(shutil.rmtree, scratch, ignore_errors=True)
        cluster = LocalCluster(
            data or scratch / "data",
            scratch,
            free_ports(NODE_COUNT),
            held=stops.held,
            remove_scratch=True,
        )
        ends.callback(cluster.stop)
        ends.callback(stops.ignore)
    cluster.wait_ready()
    # Two slots even on one processor: a claim is under way while a task runs.
    arguments = ["worker", FUNCTION, f"--queue={QUEUE}", f"--concurrency={max(2, concurrency)}"]
    arguments += [f"--url={cluster.url}", "--name=demo", "--prefetch=20"]
    with stops.held():
        worker = ChildProcess("worker", arguments, scratch / "worker.log")
        ends.callback(worker.stop)
        ends.callback(stops.ignore)
    return cluster, worker


def _look(cluster: LocalCluster, worker: ChildProcess) -> None:
    """Restarts nodes that have ended. Raises Failure if the cluster or the worker ended for
    good."""
    for text in cluster.look():
        note(text)
    if cluster.given_up:
        raise Failure("All nodes of the cluster keep failing.")
    if worker.status is not None:
        raise Failure(f"The worker exited with status {worker.status}:\n{worker.last_words()}")


def _run(
    stops: StopSignals,
    cluster: LocalCluster,
    worker: ChildProcess,
    file_count: int | None,
    as_json: bool,
) -> bool:
    """Counts both ways and shows the totals. Returns whether they are equal."""
    files = standard_library()[:file_count]
    note(
        f"{NODE_COUNT} nodes on {', '.join(cluster.addresses.values())}. Counting the words of "
        f"{count_text(len(files))} Python files, one task per file. Half-way the leader is killed."
    )
    began = time.perf_counter()
    with progress([SUBMITTED, COUNTED], len(files)) as step:
        work = _count_and_kill_leader(cluster, files, step, lambda: _look(cluster, worker))
        totals, outage = stops.run(work)
    secs = time.perf_counter() - began
    direct_began = time.perf_counter()
    direct = count_directly(files)
    direct_secs = time.perf_counter() - direct_began
    if as_json:
        print_json(
            {
                "equal": totals == direct,
                "tasks": {**totals._asdict(), "secs": round(secs, 3)},
                "direct": {**direct._asdict(), "secs": round(direct_secs, 3)},
                "tasks_per_sec": round(len(files) / secs, 1),
                "outage": {**outage._asdict(), "secs": round(outage.secs, 3)},
            }
        )
    else:
        _show_totals(totals, secs, direct, direct_secs)
        _show_outage(outage)
    return totals == direct


def _show_totals(totals: Totals, secs: float, direct: Totals, direct_secs: float) -> None:
    from taskq.cli.terminal.table import table

    rows: list[tuple[str, str, str]] = [
        (name, count_text(ours), count_text(theirs))
        for name, ours, theirs in zip(Totals._fields, totals, direct, strict=True)
    ]
    rows.append(("time", f"{secs:.2f} s", f"{direct_secs:.2f} s"))
    rows.append(("tasks/s", f"{totals.files / secs:,.0f}", ""))
    columns = ("", "through the queue", "counted directly")
    show(table("Words of the standard library", columns, rows, numbers=columns[1:]))
    if totals == direct:
        print_text("The totals are equal: every task ran, and each result counted once.")
    else:
        print_text("THE TOTALS DIFFER: a task was lost or counted twice. This is a bug in taskq.")


def _show_outage(outage: _Outage) -> None:
    print_text(
        f"The leader {outage.killed} was killed half-way; {outage.leader} took over. The cluster"
        f" was unavailable for {outage.secs:.2f} s."
    )


def _stay(cluster: LocalCluster, worker: ChildProcess) -> None:
    """Waits for a signal, which is the normal end."""
    program = "taskq"
    if shutil.which("taskq") != str(Path(sys.argv[0]).absolute()) and "taskq" in sys.argv[0]:
        program = shlex.quote(os.path.relpath(sys.argv[0]))
    example = shlex.quote('["/etc/hosts"]')
    print_text(
        "\n"
        "The cluster and the worker are still running. Try this in another terminal:\n\n"
        f"  export TASKQ_URL={cluster.url}\n"
        f"  {program} submit {QUEUE} --json-args {example} --wait\n"
        f"  {program} stats\n"
        f"  {program} cluster status --watch\n\n"
        "Ctrl-C stops everything."
    )
    try:
        while True:
            _look(cluster, worker)
            time.sleep(WATCH_SECS)
    except Interrupted:
        note("\nStopping the worker and the cluster ...")


class _Outage(NamedTuple):
    """`killed`: the old leader. `leader`: the new one. `secs`: how long no command was carried
    out."""

    killed: str
    leader: str
    secs: float


async def _count_and_kill_leader(
    cluster: LocalCluster, files: list[str], step: Step, look: Callable[[], None]
) -> tuple[Totals, _Outage]:
    """Counts the words of `files`, and kills the leader when half of them are counted.

    `look` is called regularly. It restarts nodes, and raises if the demo cannot go on.
    """
    half = asyncio.Event()

    def step_and_tell(label: str, count: int) -> None:
        step(label, count)
        if label == COUNTED and 2 * count >= len(files):
            half.set()

    killing = asyncio.create_task(_kill_leader(cluster, half))
    try:
        totals = await _count_by_tasks(cluster.url, files, step_and_tell, look)
        return totals, await killing
    finally:
        killing.cancel()
        await asyncio.gather(killing, return_exceptions=True)


async def _count_by_tasks(
    url: str, files: list[str], step: Step, check_children: Callable[[], None]
) -> Totals:
    """Submits a task for each file and adds up the results.

    `check_children` is called regularly, and raises if a child process has ended.
    """

    async def watch() -> None:
        while True:
            check_children()
            await asyncio.sleep(WATCH_SECS)

    async with AsyncClient(url, name="taskq demo") as client:
        watching = asyncio.create_task(watch())
        counting = asyncio.create_task(_count(client, files, step))
        try:
            await asyncio.wait([watching, counting], return_when=asyncio.FIRST_COMPLETED)
            if watching.done():
                watching.result()
            return await counting
        finally:
            watching.cancel()
            counting.cancel()
            await asyncio.gather(watching, counting, return_exceptions=True)


async def _count(client: AsyncClient, files: list[str], step: Step) -> Totals:
    handles: asyncio.Queue[tuple[str, AsyncTaskHandle] | None] = asyncio.Queue()
    totals = Totals()

    async def submit() -> None:
        for first in range(0, len(files), BATCH_COUNT):
            batch = files[first : first + BATCH_COUNT]
            answers = await client.submit_many([_task(path) for path in batch], retry_full=True)
            for path, answer in zip(batch, answers, strict=True):
                if isinstance(answer, TaskqError):
                    raise answer
                handles.put_nowait((path, answer))
            step(SUBMITTED, first + len(batch))
        for _ in range(ASKED_COUNT):
            handles.put_nowait(None)

    async def collect() -> None:
        nonlocal totals
        while (item := await handles.get()) is not None:
            path, handle = item
            try:
                counts = json.loads(await handle.result() or b"")
            except TaskError as error:
                raise Failure(f"Counting {path} failed: {error}") from error
            totals = totals.plus(counts)
            step(COUNTED, totals.files)

    async with asyncio.TaskGroup() as group:
        group.create_task(submit())
        for _ in range(ASKED_COUNT):
            group.create_task(collect())
    return totals


def _task(path: str) -> TaskSpec:
    payload = json.dumps({"args": [path]}).encode()
    return TaskSpec(
        queue=QUEUE,
        name="count_file",
        payload=payload,
        headers={CONTENT_TYPE_HEADER: CONTENT_TYPE_JSON},
    )


async def _kill_leader(cluster: LocalCluster, when: asyncio.Event) -> _Outage:
    """Kills the leader, and waits until another node is the leader and carries commands out."""
    async with AsyncClient(cluster.url, name="taskq demo probe") as client:
        probe = _Probe(client)
        probing = asyncio.create_task(probe.run())
        try:
            await when.wait()
            killed = await _leader(client, but="")
            await probe.answer_sent_after(0.0)
            killed_at = time.perf_counter()
            cluster.kill(killed)
            leader = await _leader(client, but=killed)
            await probe.answer_sent_after(killed_at)
            return _Outage(killed, leader, probe.longest_gap(killed_at))
        finally:
            probing.cancel()
            await asyncio.gather(probing, return_exceptions=True)


async def _leader(client: AsyncClient, but: str) -> str:
    deadline = time.perf_counter() + RECOVERY_SECS
    while time.perf_counter() < deadline:
        try:
            leader: str = (await client.call(GetCluster(stale=True), 1.0)).leader
        except TaskqError:
            leader = ""
        if leader not in ("", but):
            return leader
        await asyncio.sleep(PROBE_SECS)
    raise Failure(f"No node took over within {RECOVERY_SECS:.0f} s.")


class _Probe:
    """Measures how long the cluster carries out no command.

    It sends one every 10 ms, whether or not the ones before were answered: it cancels a task that
    does not exist. That changes nothing, but goes through the log like any other command, so an
    answer means that a majority has it on disk.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._latest_sent = 0.0  # when the latest answered probe was sent
        self._news = asyncio.Event()
        self.answers: list[float] = []

    async def run(self) -> None:
        """Sends probes until it is cancelled."""
        async with asyncio.TaskGroup() as probes:
            while True:
                probes.create_task(self._send())
                await asyncio.sleep(PROBE_SECS)

    async def _send(self) -> None:
        sent = time.perf_counter()
        try:
            await self._client.call(CancelTask(uuid.uuid4().bytes), RECOVERY_SECS)
        except NotFound:
            self._latest_sent = max(self._latest_sent, sent)
            self.answers.append(time.perf_counter())
            self._news.set()
        except TaskqError:
            return  # not carried out, or unknown: it belongs to the gap

    async def answer_sent_after(self, moment: float) -> None:
        """Waits until a command that was sent after `moment` was carried out."""
        while self._latest_sent <= moment:
            self._news.clear()
            await self._news.wait()

    def longest_gap(self, since: float) -> float:
        """The longest time between two answers, from the last one before `since` on. Seconds."""
        before = [moment for moment in self.answers if moment <= since][-1:]
        after = [moment for moment in self.answers if moment > since]
        return max((later - earlier for earlier, later in pairwise(before + after)), default=0.0)
