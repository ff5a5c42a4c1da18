"""Deliberately broken builds that lose unsuccessful work, or let one queue shut out the others.

See `chaos.sim.broken`. The oracle's reference machine has the same bug, so only the checks of this
folder can detect it.
"""

from contextlib import ExitStack
from dataclasses import replace
from unittest.mock import patch

from chaos.sim import seed
from chaos.sim.broken import BUILDS, Build, Decorated, Patch
from chaos.sim.capacity.limits import SMALL_SETTINGS
from chaos.sim.plan import Fault
from taskq import levels
from taskq.machine.live.state import State
from taskq.machine.live.usage import Failed, Usage
from taskq.machine.rules import capacity, legacy


def _failovers(number: int) -> list[Fault]:
    """Kills the leader twice, and all nodes once."""
    kinds = {15.0: "kill", 30.0: "kill all", 45.0: "kill"}
    return [Fault(at, kind, 0, 3.0, number) for at, kind in kinds.items()]


def build(name: str, shows: str) -> Decorated:
    """Registers a broken build. The message about the broken promise must contain `shows`."""

    def register(apply: Patch) -> Patch:
        BUILDS[name] = Build(
            shows, apply, nodes=3, plan=_failovers, shows=shows, load=seed.CAPACITY
        )
        return apply

    return register


@build("dead letters that are deleted for their size", "is gone")
def _deleted_for_size(stack: ExitStack) -> None:
    settings = replace(SMALL_SETTINGS, dead_size_max=SMALL_SETTINGS.queue_bytes_threshold // 2)
    stack.enter_context(patch.object(seed, "SMALL_SETTINGS", settings))


@build("a total timeout that discards its task", "was discarded")
def _timeout_discards(stack: ExitStack) -> None:
    stack.enter_context(patch.object(levels, "DEAD_AFTER_TOTAL_TIMEOUT", levels.LEVEL_LIMIT))


@build("limits that all queues share", "own share:")
def _shared_limits(stack: ExitStack) -> None:
    def shortage(state: State, _queue: str, _name: str, count: int, size: int, far: bool) -> str:
        return legacy.cluster_shortage(state, count, size, far)

    stack.enter_context(patch.object(capacity, "_shortage", shortage))


def _charge_to_queue(stack: ExitStack, field: str) -> None:
    """Lets one field of `Failed` count for all names of a queue."""
    own_failed = Usage.failed

    def failed(usage: Usage, queue: str, name: str) -> Failed:
        of_queue = [found for home, _, found in usage.list_failed(100) if home == queue]
        total = sum(getattr(found, field) for found in of_queue)
        return own_failed(usage, queue, name)._replace(**{field: total})

    stack.enter_context(patch.object(Usage, "failed", failed))


@build("dead letters that count for their whole queue", "own share:")
def _dead_letters_charged_to_queue(stack: ExitStack) -> None:
    _charge_to_queue(stack, "dead_size")


@build("retries that count for their whole queue", "own share:")
def _retries_charged_to_queue(stack: ExitStack) -> None:
    _charge_to_queue(stack, "retrying_count")
