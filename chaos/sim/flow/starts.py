"""Checks that no task starts in violation of a rate, a concurrency limit, a pause or a block."""

from collections import defaultdict
from collections.abc import Sequence, Set
from typing import Any

from chaos.sim.flow.task import Known
from chaos.sim.world import World
from taskq.messages.flow import (
    BlockTasks,
    CloseLimit,
    DeleteLimit,
    PauseRun,
    PutLimit,
    ReturnTasks,
    UnblockTasks,
)
from taskq.text.rate import parse_rate


class Starts:
    """The rules in force, and the exact cluster time of every start."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._limits: dict[str, PutLimit] = {}
        # Times by token.
        self._started: dict[str, dict[int, int]] = defaultdict(dict)
        self._started_in_lane: dict[tuple[str, str, str], dict[int, int]] = defaultdict(dict)
        self._closed_until: dict[str, int] = defaultdict(int)
        self._paused_by: set[int] = set()  # tokens: a repeat closes nothing
        self._blocks: dict[tuple[str, str], int] = {}  # name and lane -> wall time of its end

    @property
    def limit_names(self) -> Set[str]:
        """The limits that exist."""
        return self._limits.keys()

    def end_blocks(self, wall: int) -> None:
        """Before each entry."""
        self._blocks = {who: end for who, end in self._blocks.items() if not 0 < end <= wall}

    def accepted(self, command: Any, now: int) -> None:
        """A command was carried out. It may change a rule."""
        match command:
            case PutLimit(name):
                self._limits[name] = command
            case DeleteLimit(name):
                del self._limits[name]
                self._started[name], self._closed_until[name] = {}, 0
            case CloseLimit(name, pause_ms):
                self._closed_until[name] = now + pause_ms
            case PauseRun(_, token, name, pause_ms) if token not in self._paused_by:
                self._paused_by.add(token)
                if name in self._limits:
                    self._closed_until[name] = max(self._closed_until[name], now + pause_ms)
            case ReturnTasks(_, tokens):
                for started in (*self._started.values(), *self._started_in_lane.values()):
                    for token in tokens:
                        started.pop(token, None)
            case BlockTasks(name, lane, until):
                self._blocks[name, lane] = until
            case UnblockTasks(name, lane):
                self._blocks.pop((name, lane), None)

    def start(self, task: Known, token: int, running: Sequence[Known], now: int) -> None:
        """A run starts while those of `running` have valid leases, or keep slots."""
        self._world.counts["starts checked"] += 1
        for name, lane in self._blocks:
            if name in ("", task.name) and lane in ("", task.lane):
                self._world.violate(f"block: {task.id.hex()} starts under that of {name, lane}")
        for name in task.limits:
            if now < self._closed_until[name]:
                self._world.violate(f"pause: {task.id.hex()} starts while {name} is closed")
        if task.slot_token:
            self._world.counts["starts in a kept slot"] += 1
            return
        in_lane = sum((one.queue, one.lane) == (task.queue, task.lane) for one in running)
        self._at_most("lane", task.lane, in_lane + 1, int(task.terms.get("lane_concurrency", 0)))
        if rate := task.terms.get("lane_rate"):
            started = self._started_in_lane[task.queue, task.lane, rate]
            started[token] = now
            self._check_rate("lane rate", task.lane, started, now, parse_rate(rate))
        for name in filter(self._limits.__contains__, task.limits):
            limit = self._limits[name]
            others = sum(name in one.limits for one in running)
            self._at_most("concurrency", name, others + 1, limit.concurrency)
            self._started[name][token] = now
            self._check_rate("rate", name, self._started[name], now, (limit.rate, limit.period_ms))

    def _check_rate(
        self, rule: str, name: str, started: dict[int, int], now: int, rate: tuple[int, int]
    ) -> None:
        """The fullest windows are those that end with a start."""
        allowed, period_ms = rate
        self._at_most(
            rule, name, sum(now - period_ms <= then for then in started.values()), allowed
        )

    def _at_most(self, rule: str, name: str, count: int, allowed: int) -> None:
        self._world.counts[f"{rule} used up"] += count == allowed
        if 0 < allowed < count:
            self._world.violate(f"{rule}: {count} runs of {name}, where {allowed} are allowed")
