"""Runs the workloads for workflows, output and carts on a live cluster, with the real client.

They are defined in `chaos.workflows`, `chaos.output_load` and `chaos.cart_load`.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any

from chaos import cart_load, output_load
from chaos.history import Final
from chaos.live.actors import until_answered
from chaos.live.readout import leave_out
from chaos.workflows.account import Account
from chaos.workflows.load import Load
from chaos.workflows.programs import QUEUE
from chaos.workflows.worker import Life
from taskq import AsyncClient
from taskq.errors import TaskqError

WORKER_COUNT = 4
STREAM_COUNT = 2
DRAIN_SECS = 120.0


class WorkflowLoad:
    """`start`, then `finish`. Broken promises are added to `violations`. `seen` counts what
    occurred. For `are_kept`, see `Load`."""

    def __init__(
        self, urls: Sequence[str], seed: int, violations: list[str], *, are_kept: bool = True
    ) -> None:
        self.seen: Counter[str] = Counter()
        self._urls, self._seed = urls, seed
        self._account = Account(
            lambda text: violations.append(f"workflows: {text}"), lambda it: self.seen.update([it])
        )
        self._load = Load(self._account, random.Random(f"workflows {seed}"), are_kept=are_kept)
        self._output = output_load.OutputLoad(
            violations.append, lambda it: self.seen.update([it]), are_kept=are_kept
        )
        self._carts = cart_load.CartLoad(
            violations.append, lambda it: self.seen.update([it]), are_kept=are_kept
        )
        self._actors: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begins to submit, to work and to disturb."""
        load = self._load
        lives: list[Life] = [load.produce, load.operate, *[load.work] * WORKER_COUNT]
        lives += [self._output.read, self._output.work] * STREAM_COUNT
        lives += [*self._carts.lives, load.produce_with_options]
        self._actors = [asyncio.create_task(self._live(*one)) for one in enumerate(lives)]

    async def finish(self) -> None:
        """Lets all workflows end, and judges them. Raises what has ended a client."""
        self._load.stop()
        self._output.stop()
        self._carts.stop()
        try:
            await asyncio.wait_for(asyncio.gather(*self._actors), DRAIN_SECS)
        except TimeoutError:
            left = [*self._load.unfinished, *self._output.unfinished, *self._carts.unfinished]
            self._account.violate(f"stuck: {left[:3]}")
        finally:
            for actor in self._actors:
                actor.cancel()

    def leave_out(self, final: Final) -> None:
        """Takes this load out of a read-out, because the checkers do not know its calls."""
        leave_out(final, QUEUE, self._account.runs)
        leave_out(final, output_load.QUEUE, self._output.tokens)
        leave_out(final, cart_load.QUEUE, self._carts.tokens)

    async def _live(self, number: int, life: Life) -> None:
        async with AsyncClient(self._urls[number % len(self._urls)]) as client:

            async def ask(request: Any) -> Any:
                try:
                    return await until_answered(partial(client.call, request))
                except TaskqError as error:
                    return error

            await life(ask, random.Random(f"workflows {self._seed} {number}"))
