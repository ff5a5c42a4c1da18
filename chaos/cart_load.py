"""A workload of shopping cart workflows, which tests signals and the function catalogue.

Senders add items with signals that start the cart if necessary, and also send duplicates. A cart
answers each signal with the item's position, and ends when it is idle or full. Some carts keep a
concurrency slot until they end. Both the simulator and the live experiments run this workload.
"""

import asyncio
import itertools
import json
import os
import random
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import taskq
from chaos.workflows.worker import Ask, Life, Worker, told
from taskq.commands import ListTasks, QueryStatus, RedriveDead
from taskq.errors import ErrorCode, NotFound
from taskq.messages.catalogue import Function, GetFunction, PublishFunctions
from taskq.messages.flow import NewTask
from taskq.messages.mailbox import RECEIVER_DEAD, Answer, Deliver, ReadAnswer
from taskq.messages.output import NewValue, ReadValues, ValueWrite, WriteValues
from taskq.results import ClaimedTask, TaskState

QUEUE = "carts"
USER_COUNT, SENDER_COUNT, FULL_COUNT = 3, 2, 3
IDLE_SECS, LOOK_SECS = 0.5, 0.2
# The mean pauses between two bursts of a sender, and between two publications.
SEND_SECS, PUBLISH_SECS = 1.0, 3.0
IN_LANE = {"lane": "checkout", "lane_concurrency": "1", "until_end": "1"}

ADDED, SIZE = taskq.Signal("added", str, answer=int), taskq.Value("size", int)


async def cart(user: int) -> list[str]:
    """The workflow. One that is full leaves its unread items to the next."""
    items = []
    async for item in ADDED.each(idle=IDLE_SECS):
        items.append(item)
        SIZE.set(len(items))
        ADDED.answer(len(items))
        if len(items) == FULL_COUNT:
            break
    return items


class CartLoad:
    """All `lives` run side by side, each with its own client. After `stop` they end once all carts
    have ended and are judged. Unless carts `are_kept`, retention may remove them early."""

    def __init__(
        self, violate: Callable[[str], None], note: Callable[[str], None], *, are_kept: bool = True
    ) -> None:
        self._violate, self._note, self._are_kept = violate, note, are_kept
        self._app = taskq.App(queue=QUEUE)
        self._app.workflow(name="cart")(cart)
        self._goes_on = self._has_work = True
        self._sender_count = SENDER_COUNT
        self._workers: list[Worker] = []
        # By cart and place, as the answers have told.
        self._items: defaultdict[bytes, dict[int, str]] = defaultdict(dict)
        self._sizes: dict[bytes, int] = {}
        self._are_all_answered = True
        self.unfinished: list[Any] = []
        self.lives: list[Life] = [
            *[self._send] * SENDER_COUNT,
            self._work,
            self._work,
            self._operate,
        ]

    @property
    def tokens(self) -> list[int]:
        """Those of all runs."""
        return [token for worker in self._workers for token in worker.tokens]

    def stop(self) -> None:
        """Nothing new is begun."""
        self._goes_on = False

    async def _work(self, ask: Ask, chance: random.Random) -> None:
        self._workers.append(worker := _ValueWorker(self._app, ask, chance))
        await worker.work(lambda: self._has_work)

    async def _send(self, ask: Ask, chance: random.Random) -> None:
        while self._goes_on:
            user = chance.randrange(USER_COUNT)
            signals = [_signal(user, chance) for _ in range(chance.choice((1, 1, 2, 4)))]
            self.unfinished += signals
            receivers = [await _deliver(ask, signal) for signal in signals]
            for signal, receiver in zip(signals, receivers, strict=True):
                if chance.random() < 0.3 and self._are_kept:  # else its key may be forgotten
                    await _deliver(ask, signal)
                try:
                    await self._take(ask, signal.key, await _answer(ask, signal, receiver))
                except NotFound:
                    if self._are_kept:
                        raise
                    self._are_all_answered = False
                self.unfinished.remove(signal)
            await asyncio.sleep(chance.uniform(0, 2 * SEND_SECS))
        self._sender_count -= 1

    async def _take(self, ask: Ask, item: str, answer: Answer) -> None:
        if answer.value is None:
            self._violate(f"carts: {item} has no answer: {answer}")
            return
        place, found = int(answer.value), answer.task_id
        if self._items[found].setdefault(place, item) != item:
            self._violate(f"carts: {item} has the place of {self._items[found][place]}")
        least = max(place, self._sizes.get(found, 0))
        values = (await told(ask, ReadValues(found))).values
        size = int(values[0].value) if values else 0
        if size < least:
            self._violate(f"carts: the size of {found.hex()} was {least}, and is {size}")
        self._sizes[found] = max(size, self._sizes.get(found, 0))
        self._note("cart items answered")

    async def _operate(self, ask: Ask, chance: random.Random) -> None:
        """Publishes, and redrives carts whose workers have crashed too often. Then it judges."""
        for turn in itertools.count():
            dead, *others = [
                (await told(ask, ListTasks(QUEUE, state=state))).tasks
                for state in (TaskState.DEAD, *_OPEN, *_OPEN)  # a cart may change between two
            ]
            if dead:
                await ask(RedriveDead([one.task_id for one in dead]))
            elif not (self._sender_count or any(others)):
                break
            if self._goes_on:
                await self._publish(ask, chance, turn)
            await asyncio.sleep(chance.uniform(0, 2 * PUBLISH_SECS) if self._goes_on else LOOK_SECS)
        for found, items in self._items.items():
            await self._judge(ask, found, items)
        self._has_work = False

    async def _publish(self, ask: Ask, chance: random.Random, turn: int) -> None:
        function = Function(QUEUE, "cart", "shop", json.dumps({"turn": turn}).encode())
        digest = chance.randbytes(32)
        await told(ask, PublishFunctions(QUEUE, digest, [function], force=True))
        if (kept := await ask(GetFunction(QUEUE, "cart"))) != function:
            self._violate(f"carts: {function} was published, and the catalogue has {kept}")

    async def _judge(self, ask: Ask, found: bytes, items: dict[int, str]) -> None:
        try:
            view = await told(ask, QueryStatus(found))
        except NotFound:
            if self._are_kept:
                raise
            return
        while view.state != TaskState.COMPLETED:
            await asyncio.sleep(LOOK_SECS)
            view = await told(ask, QueryStatus(found))
        kept = dict(enumerate(json.loads(view.result), 1))
        if not (kept == items if self._are_all_answered else items.items() <= kept.items()):
            self._violate(f"carts: {found.hex()} has answered {items}, and ends with {kept}")
        self._note("carts compared")


_OPEN = (TaskState.SCHEDULED, TaskState.RETRYING, TaskState.READY, TaskState.LEASED)


def _signal(user: int, chance: random.Random) -> Deliver:
    item, payload = chance.randbytes(6).hex(), json.dumps({"args": [user]}).encode()
    terms = {"unique": f"user {user}", **(IN_LANE if user % 2 == 0 else {})}
    start = NewTask(chance.randbytes(16), QUEUE, "cart", payload, backoff_ms=50, terms=terms)
    return Deliver(ADDED.name, item, json.dumps(item).encode(), start=start, ask=True)


async def _deliver(ask: Ask, signal: Deliver) -> bytes:
    """Returns the receiver. It waits for room, and for the redrive of a dead cart."""
    while True:
        try:
            return bytes((await told(ask, signal)).task_id)
        except taskq.TaskqError as error:
            if getattr(error, "code", None) not in (ErrorCode.QUEUE_FULL, ErrorCode.WRONG_STATE):
                raise
        await asyncio.sleep(LOOK_SECS)


async def _answer(ask: Ask, signal: Deliver, receiver: bytes) -> Answer:
    """Follows the signal from cart to cart."""
    answer = Answer(receiver)
    while answer.outcome in ("", RECEIVER_DEAD):
        await asyncio.sleep(LOOK_SECS if answer.outcome else 0)
        answer = await told(ask, ReadAnswer(answer.task_id, signal.name, signal.key, 500))
    return answer


class _ValueWorker(Worker):
    """Sends the values of a run before its next request, as a real worker does."""

    def __init__(self, app: taskq.App, ask: Ask, chance: random.Random) -> None:
        super().__init__(app, QUEUE, ask, chance)
        self._outlet, self.process = self, os.getpid()

    def _begun(self, task: ClaimedTask) -> None:
        self._task, self._sequence = task, itertools.count(1)
        self._values: list[NewValue] = []

    def put(self, token: int, kind: int, step: str, value: Any) -> None:
        """See `Outlet`. Carts write nothing but values."""
        self._values = [NewValue(step, *value)]

    def when_stored(self, token: int, done: Callable[[], None]) -> None:
        """See `Outlet`."""
        raise NotImplementedError

    async def _request(self, command: Any) -> Any:
        if values := self._values:
            self._values, task = [], self._task
            write = ValueWrite(task.task_id, task.token, next(self._sequence), values=values)
            await super()._request(WriteValues([write]))
        return await super()._request(command)
