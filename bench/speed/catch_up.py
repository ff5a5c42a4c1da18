"""The part `catch-up`: a follower returns after it has missed a million tasks."""

import asyncio
import contextlib
import time
from functools import partial
from pathlib import Path

from bench.harness.broker import RESTART_SECS, Broker
from bench.harness.direct import DirectConnection
from bench.harness.earlier import cluster_of
from bench.peers import ours
from bench.peers.comparison import medians_of
from bench.peers.loads import Figures
from bench.peers.system import NODE_COUNT
from bench.report.markdown import Row
from bench.speed.nodes import PeakMemory, rest
from bench.speed.plan import Plan
from chaos.live.catch_up import SETTINGS, fill
from taskq.commands import GetStats
from taskq.results import Stats

_MISSED_COUNT = 1_000_000
_POLL_SECS = 0.05
_CATCH_UP_SECS_MAX = 600


def catch_up(plan: Plan) -> Row:
    """Measures the time from a follower's start until it has all the tasks that it has missed."""
    count = plan.scaled(_MISSED_COUNT)
    turns = {name: partial(_turn, tree, count) for name, tree in plan.trees.items()}
    return {"count": count, "figures": medians_of(turns, plan.rounds)}


def _turn(tree: Path, count: int) -> Figures:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(cluster_of(tree, NODE_COUNT, SETTINGS))
        stack.callback(cluster.kill)  # a clean stop would write data that is thrown away
        follower = cluster.followers[0]
        system = ours.system_of(cluster)
        other_pids = [pid for pid in system.pids if pid != follower.pid]
        follower.kill()
        asyncio.run(fill(cluster.url, count))
        rest(system._replace(pids=other_pids))

        began = time.monotonic()
        follower.start()
        with PeakMemory([follower.pid, *other_pids]) as memory:
            follower.wait(RESTART_SECS)
            _wait_until_ready(follower, count)
            secs = time.monotonic() - began
    return {"secs": secs, "rate": count / secs, "memory_mib": memory.mib}


def _wait_until_ready(follower: Broker, count: int) -> None:
    """Waits until the follower's own state has `count` ready tasks. Raises RuntimeError."""
    deadline = time.monotonic() + _CATCH_UP_SECS_MAX
    reply = None
    while time.monotonic() < deadline:
        # A node may close its connections, or refuse queries, while it installs a snapshot.
        with contextlib.suppress(OSError), DirectConnection(follower.address) as connection:
            reply = connection.ask(GetStats(stale=True))
        if isinstance(reply, Stats) and reply.states["ready"] == count:
            return
        time.sleep(_POLL_SECS)
    raise RuntimeError(f"the follower has not caught up; its last reply was {reply}")
