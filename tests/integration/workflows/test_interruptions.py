"""Steps that the workflow's own code cancels: undos wait for them (W1), and replays agree (W4)."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import nullcontext
from functools import partial

import pytest

import taskq
from taskq.workflows.coroutines import stepping
from tests.integration.workflows.conftest import state_of


class Bank:
    """Its charge runs in a thread, and ends a moment after `answer` is set."""

    def __init__(self, app):
        self.effects, self.answer = [], threading.Event()
        self.child = app.task(name="refund")(lambda: self.effects.append("refund"))

    def _charge(self, begun=int):
        begun()
        self.answer.wait(10)
        time.sleep(0.05)
        self.effects.append("charge")

    async def charge(self):
        await taskq.step_async("charge", self._charge)

    async def charge_in_vain(self):
        """Times out as soon as the charge has begun."""
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(60) as limit:
            begun = partial(loop.call_soon_threadsafe, limit.reschedule, 0)
            await taskq.step_async("charge", self._charge, begun)

    async def refund(self, how="step"):
        if how == "child":
            await self.child.submit_async()
        else:
            await taskq.step_async("refund", self.effects.append, "refund")


@pytest.fixture
def bank(app, monkeypatch):
    monkeypatch.setattr(stepping, "POLL_SECS_MIN", 60)  # a replay fires that time-out at once
    return Bank(app)


@pytest.fixture
def play(app, broker):
    """Runs a function as a workflow, replays it, and returns the last state."""

    def play(function):
        @app.workflow(max_retries=0)
        async def order():
            await function()
            await taskq.sleep_async("pause", 5)

        handle = order.submit()
        broker.run(app)
        broker.advance(5)
        broker.run(app)
        return state_of(handle)

    return play


@pytest.mark.parametrize("undo", ["step", "child", None])
def test_a_replay_has_the_time_out_before_a_later_result(bank, play, undo):
    seen = []

    async def order():
        is_late = asyncio.Event()

        async def pay():
            try:
                await bank.charge_in_vain()
            except TimeoutError:
                seen.append("time-out")
                is_late.set()
                if undo:
                    await bank.refund(undo)

        async def pack():
            await taskq.step_async("pack", is_late.wait)
            seen.append("packed")
            bank.answer.set()

        await asyncio.gather(pack(), pay())

    assert play(order) == "COMPLETED"
    assert seen == ["time-out", "packed"] * 2


@pytest.mark.parametrize("join", [lambda one: one, asyncio.gather, asyncio.create_task])
@pytest.mark.parametrize("how", ["step", "child"])
def test_an_undo_waits_for_a_step_that_was_just_cancelled(bank, play, how, join):
    async def order():
        charge = asyncio.create_task(bank.charge())
        await asyncio.create_task(taskq.step_async("check", asyncio.sleep, 0.01))
        charge.cancel()
        with taskq.shield():
            bank.answer.set()
            await join(bank.refund(how))
            if how == "child":  # it runs only after this run
                seen.append(list(bank.effects))

    seen = []
    assert (play(order), bank.effects) == ("COMPLETED", ["charge", "refund"])
    assert all("charge" in one for one in seen)


@pytest.mark.parametrize("is_shielded", [True, False])
def test_a_cancelled_task_runs_its_waiting_undo_but_no_fallback(bank, play, is_shielded):
    async def order():
        is_late = asyncio.Event()

        async def pay():
            try:
                await bank.charge_in_vain()
            except TimeoutError:
                is_late.set()
                with taskq.shield() if is_shielded else nullcontext():
                    await bank.refund()
                bank.effects.append("went on")

        loser = asyncio.create_task(pay())
        await taskq.step_async("other bank", is_late.wait)
        await taskq.step_async("mail", int)
        loser.cancel()
        bank.answer.set()
        await asyncio.wait([loser])

    assert (play(order), bank.effects) == ("COMPLETED", ["charge"] + ["refund"] * is_shielded)


def test_a_cancel_drops_a_fallback_that_waits(app, broker, bank):
    @app.workflow
    async def order():
        is_late = asyncio.Event()

        async def pay():
            try:
                await bank.charge_in_vain()
            except TimeoutError:
                is_late.set()
                await bank.child.submit_async()

        async def withdraw():
            await is_late.wait()
            await taskq.step_async("withdraw", lambda: bool(handle.cancel()))
            try:
                await taskq.sleep_async("wait", 600)
            finally:
                bank.answer.set()

        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(pay())
                group.create_task(withdraw())
        except* taskq.CancelRequested:
            await taskq.sleep_async("pause", 5)
            raise

    handle = order.submit()
    broker.run(app)
    broker.advance(5)
    broker.run(app)
    assert (state_of(handle), bank.effects) == ("CANCELLED", ["charge"])


def test_a_time_out_gets_back_what_the_undo_has_waited(bank, play):
    extensions = []

    async def order():
        try:
            await bank.charge_in_vain()
        except TimeoutError:
            async with asyncio.timeout(60) as limit:
                asyncio.get_running_loop().call_soon(bank.answer.set)
                await bank.refund("child")
                extensions.append(limit._timeout_handler.when() - limit.when())

    assert play(order) == "COMPLETED"
    assert extensions[0] >= 0.05
