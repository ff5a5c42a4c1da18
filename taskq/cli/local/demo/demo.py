"""Implements `taskq demo`, which shows that a cluster survives the loss of its leader.

The demo starts three nodes and a worker, and submits tasks that each count the words of one file.
It kills the leader half-way, and then compares the sum of the results with a direct count. All
processes stop when the command ends.
"""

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
from taskq.cli.local.demo.wordcount import Totals, count_directly, standard_library
from taskq.cli.local.nodes.local_cluster import LocalCluster
from taskq.cli.local.nodes.ports import free_ports
from taskq.cli.local.processes.process import ChildProcess, require_broker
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
# The interval between the requests that measure how long the cluster is down without a leader.
PROBE_SECS = 0.01
# The demo fails if there is no new leader after this time.
RECOVERY_SECS = 30.0
QUEUE = "demo"
FUNCTION = "taskq.cli.local.demo.wordcount:count_file"
# The number of tasks that are submitted in one request.
BATCH_COUNT = 100
# How many results are waited for at the same time.
COLLECTOR_COUNT = 50
# The labels of the two progress bars.
SUBMITTED = "submitted"
COUNTED = "counted"


@click.command("demo", cls=Command)
@click.option("--once", is_flag=True, help="Exit after printing the totals.")
@click.option(
    "--data",
    type=click.Path(file_okay=False, path_type=Path),
    help="Data folder. Default: a temporary folder.",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1),
    default=os.cpu_count() or 2,
    help="Number of concurrent tasks. Default: the number of processors.",
)
@click.option(
    "--files", "file_count", type=click.IntRange(1), help="Count at most N files.", metavar="N"
)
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

    The demo counts the lines and words of Python's standard library, with one task per file, and
    compares the totals with a direct count. The leader is killed half-way. Afterwards the cluster
    keeps running until Ctrl-C, so that you can try it. With --once, the command exits instead.
    """
    require_broker("demo")
    with StopSignals() as stop_signals, contextlib.ExitStack() as cleanup:
        cleanup.callback(stop_signals.ignore)  # Stop raising `Interrupted` once the command ends.
        try:
            cluster, worker = _start(stop_signals, cleanup, data, concurrency)
            totals_match = _run(stop_signals, cluster, worker, file_count, as_json)
            if not once and not as_json:
                _run_until_stopped(cluster, worker)
        except Interrupted as stop:
            note("\nStopped.")
            ctx.exit(stop.code)
        except BaseExceptionGroup as group:
            # Report the first failure. The other asyncio tasks were cancelled because of it.
            raise group.exceptions[0] from None
    ctx.exit(exits.OK if totals_match else exits.FAILED)


def _start(
    stop_signals: StopSignals, cleanup: contextlib.ExitStack, data: Path | None, concurrency: int
) -> tuple[LocalCluster, ChildProcess]:
    """Starts three nodes and a worker, each in its own process.

    Closing `cleanup` stops the worker first, so that it can still report its results. Then the
    nodes are stopped, and the temporary folder is removed.
    """
    with stop_signals.held():
        scratch = Path(tempfile.mkdtemp(prefix="taskq-demo-"))
        cleanup.callback(shutil.rmtree, scratch, ignore_errors=True)
        cluster = LocalCluster(
            data or scratch / "data",
            scratch,
            free_ports(NODE_COUNT),
            held=stop_signals.held,
            remove_scratch=True,
        )
        cleanup.callback(cluster.stop)
        # Ctrl-C must not interrupt the clean-up. Callbacks run in reverse order, so `ignore` is
        # registered again after each new clean-up step.
        cleanup.callback(stop_signals.ignore)
    cluster.wait_ready()
    # Use a concurrency of at least 2, so that the worker can fetch tasks while another task runs.
    arguments = ["worker", FUNCTION, f"--queue={QUEUE}", f"--concurrency={max(2, concurrency)}"]
    arguments += [f"--url={cluster.url}", "--name=demo", "--prefetch=20"]
    with stop_signals.held():
        worker = ChildProcess("worker", arguments, scratch / "worker.log")
        cleanup.callback(worker.stop)
        cleanup.callback(stop_signals.ignore)
    return cluster, worker


def _check_children(cluster: LocalCluster, worker: ChildProcess) -> None:
    """Restarts any node that has exited. Raises Failure if the worker or the cluster is lost."""
    for text in cluster.poll():
        note(text)
    if cluster.given_up:
        raise Failure("All nodes of the cluster keep failing.")
    if worker.status is not None:
        raise Failure(f"The worker exited with status {worker.status}:\n{worker.last_words()}")


def _run(
    stop_signals: StopSignals,
    cluster: LocalCluster,
    worker: ChildProcess,
    file_count: int | None,
    as_json: bool,
) -> bool:
    """Counts the words with and without the queue, and returns whether the printed totals match."""
    files = standard_library()[:file_count]
    note(
        f"{NODE_COUNT} nodes on {', '.join(cluster.addresses.values())}. Counting the words of "
        f"{count_text(len(files))} Python files, one task per file. Half-way the leader is killed."
    )
    began = time.perf_counter()
    with progress([SUBMITTED, COUNTED], len(files)) as step:
        work = _count_and_kill_leader(
            cluster, files, step, lambda: _check_children(cluster, worker)
        )
        totals, outage = stop_signals.run(work)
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
        (name, count_text(queued_count), count_text(direct_count))
        for name, queued_count, direct_count in zip(Totals._fields, totals, direct, strict=True)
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


def _run_until_stopped(cluster: LocalCluster, worker: ChildProcess) -> None:
    """Prints commands for the user to try, and keeps the cluster running until a stop signal."""
    program = "taskq"
    is_found_by_shell = shutil.which("taskq") == str(Path(sys.argv[0]).absolute())
    # If typing "taskq" would not run this taskq program, show its path instead.
    if not is_found_by_shell and "taskq" in sys.argv[0]:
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
            _check_children(cluster, worker)
            time.sleep(WATCH_SECS)
    except Interrupted:
        note("\nStopping the worker and the cluster ...")


class _Outage(NamedTuple):
    """The measured effect of killing the leader."""

    killed: str  # The id of the old leader.
    leader: str  # The id of the new leader.
    secs: float  # How long the cluster executed no commands.


async def _count_and_kill_leader(
    cluster: LocalCluster, files: list[str], step: Step, check_children: Callable[[], None]
) -> tuple[Totals, _Outage]:
    """Counts the words of `files`, and kills the leader when half of them are counted.

    `check_children` is called regularly. It restarts nodes, and raises if the demo cannot continue.
    """
    half_done = asyncio.Event()

    def on_progress(label: str, count: int) -> None:
        step(label, count)
        if label == COUNTED and 2 * count >= len(files):
            half_done.set()

    killing = asyncio.create_task(_kill_leader(cluster, half_done))
    try:
        totals = await _count_by_tasks(cluster.url, files, on_progress, check_children)
        return totals, await killing
    finally:
        killing.cancel()
        await asyncio.gather(killing, return_exceptions=True)


async def _count_by_tasks(
    url: str, files: list[str], step: Step, check_children: Callable[[], None]
) -> Totals:
    """Submits a task for each file and adds up the results.

    `check_children` is called regularly. If it raises an error, the counting stops.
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
                watching.result()  # Raises the error from `check_children`.
            return await counting
        finally:
            watching.cancel()
            counting.cancel()
            await asyncio.gather(watching, counting, return_exceptions=True)


async def _count(client: AsyncClient, files: list[str], step: Step) -> Totals:
    """Submits the tasks in batches while concurrent collectors add up the results."""
    handles: asyncio.Queue[tuple[str, AsyncTaskHandle] | None] = asyncio.Queue()
    totals = Totals()

    async def submit() -> None:
        for first in range(0, len(files), BATCH_COUNT):
            batch = files[first : first + BATCH_COUNT]
            submitted = await client.submit_many([_task(path) for path in batch], retry_full=True)
            for path, handle in zip(batch, submitted, strict=True):
                handles.put_nowait((path, handle))
            step(SUBMITTED, first + len(batch))
        for _ in range(COLLECTOR_COUNT):
            handles.put_nowait(None)  # Each None stops one collector.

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
        for _ in range(COLLECTOR_COUNT):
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


async def _kill_leader(cluster: LocalCluster, half_done: asyncio.Event) -> _Outage:
    """Kills the leader once `half_done` is set, and waits until a new leader executes commands."""
    async with AsyncClient(cluster.url, name="taskq demo probe") as client:
        probe = _Probe(client)
        probing = asyncio.create_task(probe.run())
        try:
            await half_done.wait()
            old_leader = await _wait_for_leader(client, other_than="")  # Accept any leader.
            # The outage is measured as the gap between two replies to probes. Wait for any reply
            # before the kill, so that the gap has a beginning.
            await probe.wait_for_probe_sent_after(0.0)
            killed_at = time.perf_counter()
            cluster.kill(old_leader)
            new_leader = await _wait_for_leader(client, other_than=old_leader)
            await probe.wait_for_probe_sent_after(killed_at)
            return _Outage(old_leader, new_leader, probe.longest_gap(killed_at))
        finally:
            probing.cancel()
            await asyncio.gather(probing, return_exceptions=True)


async def _wait_for_leader(client: AsyncClient, other_than: str) -> str:
    deadline = time.perf_counter() + RECOVERY_SECS
    while time.perf_counter() < deadline:
        try:
            status = await client.call(GetCluster(stale=True), timeout=1.0)
            leader: str = status.leader
        except TaskqError:
            leader = ""
        if leader not in ("", other_than):
            return leader
        await asyncio.sleep(PROBE_SECS)
    raise Failure(f"No node took over within {RECOVERY_SECS:.0f} s.")


class _Probe:
    """Measures how long the cluster is unable to execute commands.

    A probe is a request to cancel a task that does not exist. It changes nothing, but is replicated
    like any other command. A reply therefore proves that a majority of the nodes can write to disk.
    A probe is sent every 10 ms, without waiting for earlier replies.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        # The time at which the newest successful probe was sent.
        self._latest_sent = 0.0
        self._answered = asyncio.Event()
        # The arrival time of each reply.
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
        except NotFound:  # This is the expected reply, so the probe has succeeded.
            self._latest_sent = max(self._latest_sent, sent)
            self.answers.append(time.perf_counter())
            self._answered.set()
        except TaskqError:
            return  # A failed probe counts as part of the outage.

    async def wait_for_probe_sent_after(self, moment: float) -> None:
        """Waits for the reply to any probe that was sent after `moment`."""
        while self._latest_sent <= moment:
            self._answered.clear()
            await self._answered.wait()

    def longest_gap(self, since: float) -> float:
        """Returns the longest gap between consecutive replies, in seconds.

        Gaps that ended before the time `since` are ignored.
        """
        before = [moment for moment in self.answers if moment <= since]
        after = [moment for moment in self.answers if moment > since]
        # The first gap begins at the last reply before `since`.
        gaps = [later - earlier for earlier, later in pairwise(before[-1:] + after)]
        return max(gaps, default=0.0)
